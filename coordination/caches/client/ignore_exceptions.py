"""django-redis's IGNORE_EXCEPTIONS: while Redis is down, reads miss and writes are dropped."""

import inspect
import logging
from collections.abc import Callable
from functools import wraps
from typing import Any, cast

from django.conf import settings

from coordination.caches.client.get_or_set import ComputeValue, GetOrSetSteps
from coordination.caches.client.unsupported_django_redis import reject_client
from coordination.connections.redis.errors import RedisReplyError
from coordination.exceptions import OutcomeUnknown, StoreUnavailable

OUTAGES = (StoreUnavailable, OutcomeUnknown, RedisReplyError)


def log_ignored(error: Exception) -> None:
    """Log an error that IGNORE_EXCEPTIONS suppressed, if django-redis's settings ask for that."""
    if getattr(settings, "DJANGO_REDIS_LOG_IGNORED_EXCEPTIONS", False):
        name = getattr(settings, "DJANGO_REDIS_LOGGER", "django_redis.cache")
        logging.getLogger(name).error("Exception ignored", exc_info=error)


def ignorable[Method: Callable[..., Any]](
    method: Method, fallback: Callable[..., Any] = lambda *_, **__: None
) -> Method:
    """Wrap a sync or async cache method so that it implements django-redis's IGNORE_EXCEPTIONS.

    If Redis fails and the cache has that option set, the wrapper calls `fallback` with the method's
    arguments and returns the result instead of raising. The sync wrapper also accepts
    django-redis's keyword `client`, which must be None, because subclasses pass it on.
    """

    @wraps(method)
    def call(self: Any, *args: Any, client: None = None, **kwargs: Any) -> Any:
        reject_client(client)
        try:
            return method(self, *args, **kwargs)
        except OUTAGES as error:
            if not self.ignores_outages:
                raise
            log_ignored(error)
            return fallback(*args, **kwargs)

    @wraps(method)
    async def acall(self: Any, *args: Any, **kwargs: Any) -> Any:
        try:
            return await method(self, *args, **kwargs)
        except OUTAGES as error:
            if not self.ignores_outages:
                raise
            log_ignored(error)
            return fallback(*args, **kwargs)

    return cast("Method", acall if inspect.iscoroutinefunction(method) else call)


def compute_despite_outage(steps: GetOrSetSteps) -> GetOrSetSteps:
    """Run the steps of `get_or_set`. If Redis fails, return the computed value without storing it.

    The caller's `default` function runs at most once, and its errors always propagate.
    """
    computed: list[Any] = []
    own_error = None
    send, reply = steps.send, None
    while True:
        try:
            step = send(reply)
        except StopIteration as stop:
            return stop.value
        except OUTAGES as error:
            if error is own_error:
                raise
            log_ignored(error)
            break
        try:
            send, reply = steps.send, (yield step)
        except BaseException as error:  # noqa: BLE001  the steps raise it again
            send, reply = steps.throw, error
            own_error = error if isinstance(step, ComputeValue) else own_error
        else:
            if isinstance(step, ComputeValue):
                computed.append(reply)
    return computed[0] if computed else (yield ComputeValue())
