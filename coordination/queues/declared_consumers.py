"""`@consumer`, which declares a queue's handler so that `concord run` runs it."""

from __future__ import annotations

import logging
import traceback
from collections.abc import Callable
from dataclasses import dataclass
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, Never, TypeVar

from django.apps import apps
from django.utils.module_loading import module_has_submodule

from coordination import registry
from coordination.exceptions import InvalidArgument
from coordination.kernel.names import Name
from coordination.queues.client.consumer_options import ConsumerOptions
from coordination.queues.client.options import Seconds, check_queue_name

if TYPE_CHECKING:
    from coordination.queues.client.delivery import Delivery

logger = logging.getLogger(__name__)

F = TypeVar("F", bound=Callable[..., object])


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
_skipped: Final[set[str]] = set()


def consumer(
    name: Name,
    *,
    using: str | None = None,
    concurrency: int = 4,
    atomic: bool | str = False,
    timeout: Seconds | None = None,
    pool: str = "threads",
    **unknown: Never,
) -> Callable[[F], F]:
    """Declare the decorated function, sync or async, as the handler of the queue `name`.

    Put it in an app's `consumers.py`. `concord run` then runs the consumer, and health reports when
    it is not running. The function stays as it is. `using` is as in `queue()`, and the other
    options are those of `Queue.run()`.

    Raises InvalidName or InvalidArgument, also if the queue already has another consumer.
    """
    if callable(name):
        raise InvalidArgument('consumer takes the name of a queue, as in @consumer("emails").')
    queue = check_queue_name(name)
    given = {"concurrency": concurrency, "atomic": atomic, "timeout": timeout, "pool": pool}
    options = ConsumerOptions().changed(given | unknown)

    def declare(function: F) -> F:
        from coordination.queues.client.handlers import FunctionHandler

        FunctionHandler(function, atomic=None)  # validates the function
        new = DeclaredConsumer(queue=queue, using=using, function=function, options=options)
        if (known := _declared.get((new.store, queue), new)).path != new.path:
            raise InvalidArgument(
                f"Queue {queue!r} has two consumers, {known.path} and {new.path}, but each message "
                "reaches only one. Give each of them its own queue.",
                name=queue,
            )
        _declared[new.store, queue] = new
        return function

    return declare


def declared_consumers(*, strict: bool = True) -> dict[tuple[str, str], DeclaredConsumer]:
    """Import each app's `consumers` module, and return the consumers by store and queue.

    Channels uses that module name too. A module that cannot be imported is therefore logged and
    skipped, unless `strict` is set and the module is meant for Concord.
    """
    for app in apps.get_app_configs():
        name = f"{app.name}.consumers"
        if (strict or name not in _skipped) and module_has_submodule(app.module, "consumers"):
            try:
                import_module(name)
            except Exception as error:
                if strict and _is_meant_for_concord(name, error):
                    raise
                _skipped.add(name)
                logger.warning("Skipping %s, which cannot be imported: %r", name, error)
    return dict(_declared)


def _is_meant_for_concord(module: str, error: Exception) -> bool:
    """Return whether the module uses `@consumer`, according to its files and those that failed."""
    spec = find_spec(module)
    files = {frame.filename for frame in traceback.extract_tb(error.__traceback__)} - {__file__}
    paths = [Path(each) for each in (*files, spec and spec.origin) if each]
    for folder in (spec and spec.submodule_search_locations) or ():
        paths += Path(folder).rglob("*.py")
    sources = (each.read_bytes() for each in paths if each.is_file())
    return any(b"consumer(" in each and b"coordination" in each for each in sources)
