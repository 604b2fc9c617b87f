"""Decides what keeps a group of databases from committing together."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from enum import Enum, auto

POSTGRESQL = "postgresql"
SQLITE = "sqlite"
VENDORS = (POSTGRESQL, SQLITE)


@dataclass(frozen=True, slots=True, kw_only=True)
class DatabaseFacts:
    """A database's settings and, if its server was queried, its state."""

    alias: str
    vendor: str
    autocommit: bool = True
    mirror_of: str | None = None
    never_prepares: bool = False
    """Whether NEVER_PREPARE lists it."""
    prepared_max: int | None = None
    """PostgreSQL's `max_prepared_transactions`, or None if it is unknown."""
    missing_tables: tuple[str, ...] = ()
    error: str | None = None
    """Why the server could not be queried."""

    @property
    def cannot_prepare(self) -> bool:
        """Return whether it is known that a block does not prepare in this database."""
        return self.never_prepares or self.vendor == SQLITE or self.prepared_max == 0


class Reason(Enum):
    """The kinds of obstacle."""

    AUTOCOMMIT_OFF = auto()
    MIRROR = auto()
    ENGINE = auto()
    COORDINATOR = auto()
    CANNOT_PREPARE = auto()
    MISSING_TABLES = auto()
    UNVERIFIED = auto()


@dataclass(frozen=True, slots=True)
class CommitObstacle:
    """One reason why a shared commit would fail, and the databases at fault."""

    reason: Reason
    databases: tuple[DatabaseFacts, ...]


def must_commit_first(alias: str, members: Sequence[DatabaseFacts]) -> bool:
    """Return whether `alias` decides each of its shared commits, as it alone cannot prepare."""
    writable = [member for member in members if not member.mirror_of]
    unprepared = [member.alias for member in writable if member.cannot_prepare]
    return len(writable) > 1 and unprepared == [alias]


def find_obstacles(
    members: Sequence[DatabaseFacts],
    *,
    coordinator: DatabaseFacts,
    has_default_register: bool,
    allows_sequential: bool,
) -> Iterator[CommitObstacle]:
    """Yield the obstacles to a block that writes to all of `members`."""
    for member in members:
        if not member.autocommit:
            yield CommitObstacle(Reason.AUTOCOMMIT_OFF, (member,))
        if member.mirror_of:
            yield CommitObstacle(Reason.MIRROR, (member,))
    writable = [member for member in members if not member.mirror_of]
    if len(writable) < 2:
        return

    lacking = [CommitObstacle(Reason.ENGINE, (db,)) for db in writable if db.vendor not in VENDORS]
    if coordinator.vendor != POSTGRESQL:
        lacking.append(CommitObstacle(Reason.COORDINATOR, (coordinator,)))
    unprepared = tuple(db for db in writable if db.cannot_prepare)
    if len(unprepared) > (1 if has_default_register else 0):
        lacking.append(CommitObstacle(Reason.CANNOT_PREPARE, unprepared))
    if lacking and allows_sequential:
        return  # Plain commits need neither the coordinator nor Concord's tables.
    yield from lacking

    if not coordinator.autocommit and coordinator not in members:
        yield CommitObstacle(Reason.AUTOCOMMIT_OFF, (coordinator,))
    for database in dict.fromkeys([*writable, coordinator]):
        if database.error is not None:
            yield CommitObstacle(Reason.UNVERIFIED, (database,))
        elif database.missing_tables:
            yield CommitObstacle(Reason.MISSING_TABLES, (database,))
