"""Records handled task messages in the lock store, for projects that have no Redis store.

Each message holds a shared lock while its task runs. Every lock store remembers the id of a
released request, and does not grant it again.
"""

from dataclasses import replace
from typing import Final

from coordination import conf, registry
from coordination.exceptions import StoreUnavailable
from coordination.locks.client.options import validate_options, validate_resource
from coordination.locks.client.request_builder import build_request
from coordination.locks.core.types import Blocked, Granted, ResourceKind
from coordination.locks.stores.backends import lock_store

LOCK_NAME: Final = "concord:signed-tasks"


class LockReplayRecord:
    """Prevents a signed Celery message from running again, by recording it in the lock store.

    While the task runs, the worker holds a shared lock under a request id that identifies the
    message. The store remembers released request ids and refuses to grant them again, which reveals
    a replayed message. Implements `celery_support.replays.ReplayRecord`.
    """

    def __init__(self, id_: str, *, ttl_ms: int) -> None:
        resource = validate_resource(ResourceKind.LOCK, LOCK_NAME)
        self._store = lock_store(registry.route(resource.kind, resource.name))
        self._request = replace(
            build_request(resource, validate_options(resource, {"shared": True})),
            id=id_,
            context=f"op:{id_}",
            ttl_ms=ttl_ms,
            result_ttl_ms=max(ttl_ms, conf.current().op_id_ttl_ms),
        )

    def start(self) -> bool:
        """Mark a signed Celery message as running, by acquiring a shared lock under its id.

        Return False if the message was already handled.
        """
        result = self._store.acquire(self._request, waiter_ttl_ms=0)
        if isinstance(result, Blocked):
            raise StoreUnavailable(
                f"Signed calls cannot run while the lock {LOCK_NAME!r} is held exclusively. That "
                "name is reserved for Concord, so release the lock.",
                name=LOCK_NAME,
            )
        return isinstance(result, Granted)

    def finish(self) -> None:
        """Record the signed Celery message as handled, by releasing the lock from `start()`."""
        self._store.release(self._request)
