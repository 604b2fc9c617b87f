"""Lists this node's prepared branches of both kinds, in the databases that respond."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

from coordination import conf
from coordination.kernel.transaction_ids import node_of
from coordination.security.redaction import redact_text
from coordination.transactions.core import prepared_names
from coordination.transactions.deciding.sessions import Obstacle, Sessions
from coordination.transactions.recovery import orphans

_PREPARED = """
SELECT gid, extract(epoch FROM clock_timestamp() - prepared) FROM pg_prepared_xacts
WHERE database = current_database() ORDER BY prepared"""


@dataclass(frozen=True, slots=True, kw_only=True)
class ScannedBranch:
    """A prepared transaction, which holds its row locks."""

    name: str
    gid: str
    using: str
    age_s: float


@dataclass(frozen=True, slots=True, kw_only=True)
class PreparedListing:
    """What some databases have shown."""

    branches: Sequence[ScannedBranch]
    unreadable: Mapping[str, str]
    """The error of each database that could not be read, by alias."""


def scan(aliases: Iterable[str] | None = None) -> PreparedListing:
    """Read these databases, or all. An outage is reported, not raised."""
    branches: dict[str, ScannedBranch] = {}
    unreadable: dict[str, str] = {}
    with Sessions() as sessions:
        for using in orphans.aliases() if aliases is None else aliases:
            try:
                (rows,) = sessions.query(using, _PREPARED)
            except Obstacle as obstacle:
                unreadable[using] = redact_text(str(obstacle))
                continue
            for name, age_s in rows:
                gid = prepared_names.gid_of(name)
                if gid and node_of(gid) == conf.current().node:
                    branch = ScannedBranch(name=name, gid=gid, using=using, age_s=float(age_s))
                    branches.setdefault(name, branch)  # two aliases may name one database
    return PreparedListing(branches=list(branches.values()), unreadable=unreadable)
