"""Compares where two versions of the settings keep each object. Does no I/O.

The dataclasses are stored as JSON, so a new field needs a default.
"""

import re
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from typing import Final

from coordination.locks.core.types import ResourceKind
from coordination.queues.core.declarations import DEAD_LETTER_SUFFIX

LOCK_KINDS: Final = tuple(kind.value for kind in ResourceKind)
PRIMITIVES: Final = ("counter", "queue", *LOCK_KINDS)
TASK_QUEUE_PREFIX: Final = "tasks."


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreLocation:
    """Where a store keeps its data. It has no credentials."""

    id: str
    """The same for all aliases of one database, or of one server and prefix."""
    label: str = ""
    """The address, for the operator."""
    lock_file: str = ""
    """The OPTIONS["LOCATION"] of a store on SQLite."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreLayout:
    """The settings that decide where an object is stored."""

    stores: Mapping[str, StoreLocation]
    default: str = ""
    """Empty if it is unknown."""
    routes: list[list[str]] = field(default_factory=list)
    """The primitive, the pattern and the store of each route."""
    task_stores: list[str] = field(default_factory=list)
    """The stores of the task backends, each of which keeps all its queues in one."""

    def rules(self, primitive: str) -> list[tuple[str, str]]:
        """Return the patterns and their stores, in the order in which they apply."""
        routes = [(pattern, store) for kind, pattern, store in self.routes if kind == primitive]
        return [*routes, ("*", self.default)]

    def routes_to(self, alias: str) -> bool:
        """Return whether a call without `using=` can reach the store."""
        return alias in (self.default, *self.task_stores, *(store for _, _, store in self.routes))


class StoreChange:
    """Decides which objects of the former store `alias` the current settings no longer reach.

    `successors` are the current aliases that have this store's data. `consumers` has the store and
    the queue of each declared consumer.
    """

    def __init__(
        self,
        alias: str,
        *,
        former: StoreLayout,
        current: StoreLayout,
        successors: Collection[str],
        consumers: Collection[tuple[str, str]] = (),
    ) -> None:
        lock_file = former.stores[alias].lock_file
        with_locks = [each for each in successors if current.stores[each].lock_file == lock_file]
        self._unreachable: set[str] = set()
        self._before: dict[str, list[tuple[str, bool]]] = {}
        self._after: dict[str, list[tuple[str, bool]]] = {}
        explicit_calls_moved = alias in current.stores and alias not in successors
        for primitive in PRIMITIVES:
            aliases = with_locks if primitive in LOCK_KINDS else successors
            if not aliases:
                self._unreachable.add(primitive)
            self._before[primitive] = _rules_for(former, primitive, [alias])
            self._after[primitive] = _rules_for(current, primitive, aliases)
        self._had_tasks = alias in former.task_stores
        self._has_tasks = any(each in successors for each in current.task_stores)
        self._consumed = {queue for store, queue in consumers if store in successors}
        self.is_silent = former.routes_to(alias) or explicit_calls_moved
        """False if only `using=` led to the store, which raises an error for a removed alias."""

    def may_abandon(self, primitive: str) -> bool:
        """Return False if the settings alone show that no object of this type is abandoned."""
        if primitive in self._unreachable:
            return True
        if primitive == "queue" and self._had_tasks and not self._has_tasks:
            return True
        before = self._before[primitive]
        after = self._after[primitive]
        had_any = any(leads_here for _, leads_here in before)
        has_all = all(leads_here for _, leads_here in after)
        return had_any and not has_all and before != after

    def counter_prefixes(self) -> set[str]:
        """Return texts, with one of which the name of every abandoned counter starts."""
        if not self.may_abandon("counter"):
            return set()
        *before, (_, was_default) = self._before["counter"]
        *after, (_, is_default) = self._after["counter"]
        if "counter" in self._unreachable or (was_default and not is_default):
            return {""}
        if was_default:
            patterns = [pattern for pattern, leads_here in after if not leads_here]
        else:
            patterns = [pattern for pattern, leads_here in before if leads_here]
        return {re.split(r"[*?\[]", pattern)[0] for pattern in patterns}

    def abandons(self, primitive: str, name: str) -> bool:
        """Return whether the former settings led to this stored object, and the current do not.

        An object to which the former routes did not lead was created with `using=`.
        """
        if primitive in self._unreachable:
            return True
        if primitive == "queue":
            name = name.removesuffix(DEAD_LETTER_SUFFIX)
            if name in self._consumed:
                return False
            if name.startswith(TASK_QUEUE_PREFIX) and (self._had_tasks or self._has_tasks):
                return not self._has_tasks
        if _leads_here(self._after[primitive], name):
            return False
        return _leads_here(self._before[primitive], name)


def _rules_for(
    layout: StoreLayout, primitive: str, aliases: Collection[str]
) -> list[tuple[str, bool]]:
    return [(pattern, store in aliases) for pattern, store in layout.rules(primitive)]


def _leads_here(rules: list[tuple[str, bool]], name: str) -> bool:
    return next(leads_here for pattern, leads_here in rules if fnmatchcase(name, pattern))
