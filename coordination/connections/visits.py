"""Limits the connections of a process that visits every database, such as the sweeper.

A PostgreSQL session serves one database, and a server may have more databases than connections to
spare. The pools therefore close a connection to a *visited* database after each use. Only a few
*kept* ones have a session that stays open.
"""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any, Final

KEPT_PER_SERVER: Final = 3


@dataclass(frozen=True, slots=True, kw_only=True)
class VisitPlan:
    """The database aliases that a process visits."""

    servers: Mapping[str, str] = field(default_factory=dict)
    """The server's address for each visited alias."""
    kept: frozenset[str] = frozenset()

    def is_transient(self, alias: str) -> bool:
        """Return whether each use of the database needs a new connection."""
        return alias in self.servers and alias not in self.kept

    def transient_count(self, alias: str) -> int:
        """Return the number of transient databases on the server of a visited one."""
        neighbors = (each for each, server in self.servers.items() if server == self.servers[alias])
        return sum(map(self.is_transient, neighbors))


_plans = [VisitPlan()]


def address_of(entry: Mapping[str, Any]) -> str:
    """Return the server's address in an entry of DATABASES."""
    return f"{entry['HOST']}:{entry['PORT']}"


def make_plan(
    aliases: Sequence[str], databases: Mapping[str, Mapping[str, Any]], *, kept_max: int
) -> VisitPlan:
    """Plan to visit `aliases`, and to keep a session with the first few of each server."""
    servers = {alias: address_of(databases[alias]) for alias in aliases}
    kept: defaultdict[str, dict[str, str]] = defaultdict(dict)
    for alias, server in servers.items():
        if len(kept[server]) < kept_max:  # Two aliases may name one database.
            kept[server].setdefault(str(databases[alias]["NAME"]), alias)
    kept_aliases = frozenset(alias for by_name in kept.values() for alias in by_name.values())
    return VisitPlan(servers=servers, kept=kept_aliases)


def current() -> VisitPlan:
    """Return this process's plan, which by default visits no database."""
    return _plans[-1]


@contextmanager
def following(plan: VisitPlan) -> Iterator[None]:
    """Apply `plan` to all threads during the block."""
    _plans.append(plan)
    try:
        yield
    finally:
        _plans.remove(plan)
