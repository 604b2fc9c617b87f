"""The options that `@consumer`, `Queue.run()`, `concord consume` and the task worker share."""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Any, Final, Literal

from django.db import DEFAULT_DB_ALIAS, connections

from coordination.exceptions import InvalidArgument
from coordination.kernel import durations
from coordination.kernel.reprs import short_repr
from coordination.kernel.suggestions import fold_choice, unknown_message
from coordination.queues.client.options import check_count
from coordination.queues.core.child_limits import NO_LIMITS, ChildLimits
from coordination.queues.core.types import BATCH_MAX

TIMEOUT_MS_MAX: Final = 7 * 86_400_000


PoolName = Literal["threads", "processes"]


class Pool(StrEnum):
    """Where a consumer runs its handlers."""

    THREADS = "threads"
    PROCESSES = "processes"


@dataclass(frozen=True, slots=True, kw_only=True)
class ConsumerOptions:
    """The validated options of one consumer."""

    concurrency: int = 4
    atomic: str | None = None
    """The database in which each message takes effect exactly once, if any."""
    timeout: float | None = None
    pool: Pool = Pool.THREADS
    child_limits: ChildLimits = NO_LIMITS
    """Only the options of a task backend can set these."""

    @property
    def workers(self) -> int:
        """How many handlers run at once."""
        # On SQLite, more messages would only wait for the write lock, and might lose their leases.
        is_serial = self.atomic is not None and connections[self.atomic].vendor == "sqlite"
        return 1 if is_serial else self.concurrency

    @property
    def timeout_ms(self) -> int | None:
        """The timeout in milliseconds."""
        return None if self.timeout is None else round(self.timeout * 1000)

    def changed(self, given: Mapping[str, Any]) -> ConsumerOptions:
        """Return these options with the `given` ones in their place. Raises InvalidArgument."""
        for name in given:
            if name not in _VALIDATORS:
                raise InvalidArgument(unknown_message("option", name, _VALIDATORS))
        return replace(self, **{name: _VALIDATORS[name](value) for name, value in given.items()})

    def describe(self) -> str:
        """Return the concurrency, and the other options unless they have their defaults."""
        limits = self.child_limits
        parts = [
            f"concurrency {self.workers}",
            "in processes" if self.pool is Pool.PROCESSES else "",
            f"task limit {limits.tasks} per child" if limits.tasks else "",
            f"memory limit {limits.memory_kib} KiB per child" if limits.memory_kib else "",
            f"atomic on {self.atomic!r}" if self.atomic else "",
            f"timeout {self.timeout:g} s" if self.timeout else "",
        ]
        return ", ".join(filter(None, parts))


def _concurrency(number: object) -> int:
    return check_count(number, what="concurrency", maximum=BATCH_MAX)


def _atomic(atomic: object) -> str | None:
    if atomic is False or atomic is None:
        return None
    alias = DEFAULT_DB_ALIAS if atomic is True else atomic
    if not isinstance(alias, str) or alias not in connections.settings:
        raise InvalidArgument(
            "atomic must be True, False or an alias of DATABASES "
            f"({', '.join(connections.settings)}), not {short_repr(atomic, 40)}."
        )
    database = connections.settings[alias]
    if database["ENGINE"] == "django.db.backends.dummy" or not database["AUTOCOMMIT"]:
        raise InvalidArgument(
            f"atomic={atomic!r} needs DATABASES[{alias!r}] to have an ENGINE, and AUTOCOMMIT to "
            "be on. Change that entry, or pass the alias of another database."
        )
    return alias


def _timeout(timeout: object) -> float | None:
    if timeout is None:
        return None
    if (timeout_ms := durations.to_ms(timeout, what="timeout")) > TIMEOUT_MS_MAX:
        raise InvalidArgument(
            f"timeout must be at most {TIMEOUT_MS_MAX // 1000} seconds, not {timeout!r}. Pass None "
            "for no limit."
        )
    return timeout_ms / 1000


def _pool(pool: object) -> Pool:
    if (choice := fold_choice(pool)) not in tuple(Pool):
        raise InvalidArgument(f"pool must be 'threads' or 'processes', not {short_repr(pool, 40)}.")
    return Pool(str(choice))


_VALIDATORS: Final[dict[str, Any]] = {
    "concurrency": _concurrency,
    "atomic": _atomic,
    "timeout": _timeout,
    "pool": _pool,
}
