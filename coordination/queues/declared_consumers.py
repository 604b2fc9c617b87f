"""`@consumer`, which declares a queue's handler so that `concord run` runs it."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final, Never

from coordination import registry
from coordination.exceptions import InvalidArgument
from coordination.kernel.names import Name
from coordination.kernel.suggestions import unknown_message
from coordination.queues.app_modules import CONSUMER_MODULES
from coordination.queues.client.consumer_options import ConsumerOptions, PoolName
from coordination.queues.client.options import (
    DECLARATION_OPTIONS,
    OMITTED,
    Omitted,
    Seconds,
    check_queue_name,
    to_declaration_fields,
    without_omitted,
)
from coordination.runtime import registered_functions

if TYPE_CHECKING:
    from coordination.queues.client.delivery import Delivery


@dataclass(frozen=True, slots=True, kw_only=True)
class DeclaredConsumer:
    """A function that `@consumer` has declared as the handler of a queue."""

    queue: str
    using: str | None
    function: Callable[[Delivery], object]
    options: ConsumerOptions

    @property
    def store(self) -> str:
        """The alias of the queue's store."""
        return registry.route("queue", self.queue, using=self.using)

    @property
    def path(self) -> str:
        """The handler's dotted path."""
        named: Any = (
            self.function if hasattr(self.function, "__qualname__") else type(self.function)
        )
        return f"{named.__module__}.{named.__qualname__}"


_declared: Final[dict[tuple[str, str], DeclaredConsumer]] = {}


def consumer[F: Callable[..., object]](  # noqa: PLR0913
    name: Name,
    *,
    using: str | None = None,
    concurrency: int = 4,
    atomic: bool | str = False,
    timeout: Seconds | None = None,
    pool: PoolName = "threads",
    visibility: Seconds | Omitted = OMITTED,
    max_attempts: int | Omitted = OMITTED,
    dead_letter: Name | Omitted | None = OMITTED,
    max_length: int | Omitted | None = OMITTED,
    backoff: Seconds | Omitted = OMITTED,
    backoff_max: Seconds | Omitted = OMITTED,
    **unknown: Never,
) -> Callable[[F], F]:
    """Declare the decorated function, sync or async, as the handler of the queue `name`.

    Put it in an app's `consumers.py`, for `concord run`. The function stays as it is.
    `concurrency`, `atomic`, `timeout` and `pool` are as in `Queue.run()`. The other options are
    those of `queue()`; here they take precedence, and a deploy can change or remove them.

    Raises InvalidName, NotSupportedByStore or InvalidArgument, also if the queue has a consumer.
    """
    if callable(name):
        raise InvalidArgument('consumer takes the name of a queue, as in @consumer("emails").')
    queue = check_queue_name(name)
    given = {"concurrency": concurrency, "atomic": atomic, "timeout": timeout, "pool": pool}
    for option in unknown:
        known_options = (*given, *DECLARATION_OPTIONS, "using")
        raise InvalidArgument(unknown_message("option", option, known_options))
    options = ConsumerOptions().changed(given)
    queue_options = without_omitted(
        visibility=visibility,
        max_attempts=max_attempts,
        dead_letter=dead_letter,
        max_length=max_length,
        backoff=backoff,
        backoff_max=backoff_max,
    )
    fields = validate_queue_options(
        queue, registry.route("queue", queue, using=using), queue_options
    )

    def declare(function: F) -> F:
        from coordination.queues.client.handlers import FunctionHandler
        from coordination.queues.stores.declaration_cache import set_options_in_code

        FunctionHandler(function, atomic=None)  # validates the function
        new = DeclaredConsumer(queue=queue, using=using, function=function, options=options)
        if (known := _declared.get((new.store, queue), new)).path != new.path:
            raise InvalidArgument(
                f"Queue {queue!r} has two consumers, {known.path} and {new.path}, but each message "
                "reaches only one. Give each of them its own queue.",
                name=queue,
            )
        _declared[new.store, queue] = new
        set_options_in_code(new.store, queue, fields)
        registered_functions.note(function, "@consumer")
        return function

    return declare


def validate_queue_options(name: str, store: str, given: Mapping[str, Any]) -> dict[str, Any]:
    """Convert options to `Declaration` fields. Raises InvalidArgument or NotSupportedByStore."""
    from coordination.queues.stores.backends import queue_store

    if not given:
        return {}
    capabilities = queue_store(store).capabilities
    try:
        return to_declaration_fields(name, given, store=store, capabilities=capabilities)
    except InvalidArgument as error:
        raise InvalidArgument(f"Options of queue {name!r}: {error}", name=name) from None


def declared_consumers(*, strict: bool = True) -> dict[tuple[str, str], DeclaredConsumer]:
    """Return the project's consumers by store and queue.

    With `strict`, raise the error of a module that uses `@consumer` and cannot be imported.
    """
    CONSUMER_MODULES.load()
    if strict:
        for _, error in CONSUMER_MODULES.load_errors():
            raise error
    return dict(_declared)
