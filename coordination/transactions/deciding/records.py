"""Reads and writes what one database knows of commits: its records and its prepared branches.

A record has the key of a witness row, `cc:<gid>:<seq>`. Once the commit has ended, the observer
turns it into such a row, in one transaction. Every read therefore covers both tables.
"""

import json
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass

from django.db import connections

from coordination import conf
from coordination.connections.django_db.durability import MAKE_DURABLE
from coordination.connections.django_db.introspection import postgresql_aliases
from coordination.connections.django_db.pending_query import ascii_literal
from coordination.kernel.transaction_ids import node_of
from coordination.transactions.core import branch_names, deciding
from coordination.transactions.core.branch_names import BranchName
from coordination.transactions.core.deciding import DECIDER_SEQ, BranchState, CommitMember
from coordination.transactions.core.types import Outcome
from coordination.transactions.deciding.sessions import Obstacle, Sessions

IDENTITY = """left(encode(sha256(textsend(concat_ws(' ',
    (SELECT oid FROM pg_database WHERE datname = current_database()),
    to_regclass('concord_commit')::oid,
    (SELECT description FROM pg_description WHERE objoid = to_regclass('concord_commit')
        AND classoid = 'pg_class'::regclass AND objsubid = 0)))), 'hex'), 16)"""
"""An SQL expression that a promoted standby shares with its primary, and a dump or copy does not.

The table's comment is random, and tells servers apart. `system_identifier` may be unreadable.
"""
TABLE_LOCK = 0x636F_6E63_6F72_6475
"""The advisory lock that commits share, and that `migrate` takes before it drops the table."""
# `pg_relation_is_updatable` opens the table, so it notices a drop just before the lock was granted.
CAN_RECORD = f"""CASE WHEN pg_try_advisory_xact_lock_shared({TABLE_LOCK})
    THEN pg_relation_is_updatable(to_regclass('concord_commit'), false) > 0
        AND has_table_privilege(to_regclass('concord_commit'), 'INSERT') END"""
"""An SQL expression that is true if the table takes records until the transaction ends."""
HAS_STANDBYS = "current_setting('synchronous_standby_names') <> ''"

_INSERT = "INSERT INTO concord_commit (branch_gid, outcome, details, at)"
_READ = """
SELECT outcome, details FROM concord_commit WHERE branch_gid = '{key}'
UNION ALL SELECT CASE kind WHEN 'W' THEN 'committed' ELSE 'aborted' END, ''
FROM concord_witness WHERE branch_gid = '{key}'"""
_ABOUT = f"SELECT {IDENTITY}, pg_is_in_recovery(), {HAS_STANDBYS}"
_PREPARED = """
SELECT gid, extract(epoch FROM clock_timestamp() - prepared) FROM pg_prepared_xacts
WHERE database = current_database() AND starts_with(gid, '{prefix}') AND NOT pg_is_in_recovery()
ORDER BY prepared"""
# While a standby is down, the lock keeps all but one session from waiting for it.
_FLUSH = "SELECT concord_flush() WHERE pg_try_advisory_xact_lock(hashtextextended('{key}', 3))"


@dataclass(frozen=True, slots=True, kw_only=True)
class CommitDetails:
    """What each record says about its commit."""

    gid: str
    name: str
    members: tuple[CommitMember, ...]
    """In the order of their `seq`, from 1. An abort by recovery may know only the first ones."""
    limit_ms: int
    started_us: int
    checks_us: int = 0
    """How long the deferred constraints and triggers took, before `started_us`."""
    by: str
    reason: str = ""
    traceparent: str = ""

    def to_json(self) -> str:
        """Return the text of the column `details`, which is ASCII."""
        members = [[each.alias, each.identity, each.has_messages] for each in self.members]
        stored = {
            "name": self.name,
            "members": members,
            "stages": [each.stage for each in self.members],
            "limit_ms": self.limit_ms,
            "started_us": self.started_us,
            "checks_us": self.checks_us,
            "by": self.by,
            "reason": self.reason,
            "traceparent": self.traceparent,
        }
        return json.dumps({key: value for key, value in stored.items() if value != ""})

    @classmethod
    def from_json(cls, gid: str, text: str) -> CommitDetails:
        """Undo `to_json`."""
        stored = json.loads(text)
        listed = stored["members"]
        staged = zip(listed, stored.get("stages") or [0] * len(listed), strict=True)
        members = [
            CommitMember(alias=alias, identity=identity, has_messages=has_messages, stage=stage)
            for (alias, identity, has_messages), stage in staged
        ]
        return cls(
            gid=gid,
            name=stored["name"],
            members=tuple(members),
            limit_ms=stored["limit_ms"],
            started_us=stored["started_us"],
            checks_us=stored.get("checks_us", 0),
            by=stored["by"],
            reason=stored.get("reason", ""),
            traceparent=stored.get("traceparent", ""),
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class Reading:
    """What one database shows of one branch."""

    outcome: Outcome | None
    details: CommitDetails | None
    """None without a record, and once the observer has imported it."""
    prepared_as: str | None
    is_named_database: bool
    has_standbys: bool

    @property
    def state(self) -> BranchState:
        """Return the state of the branch."""
        return deciding.branch_state(
            is_prepared=self.prepared_as is not None,
            has_record=self.outcome is Outcome.COMMITTED,
            is_named_database=self.is_named_database,
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class Prepared:
    """A branch that is prepared in the database `using`."""

    using: str
    name: BranchName
    age_s: float


def key_of(gid: str, seq: int) -> str:
    """Return the key of a branch's record."""
    return f"cc:{gid}:{seq}"


def parse_details(using: str, gid: str, text: str) -> CommitDetails:
    """Return the details of a record in this database. Raises Obstacle if they are damaged."""
    try:
        return CommitDetails.from_json(gid, text)
    except (KeyError, TypeError, ValueError) as error:
        raise Obstacle(using, f"has a malformed record of commit {gid}") from error


def alias_of(tag: str) -> str:
    """Return the alias behind a tag in a branch's name, or the tag if this process has none."""
    return next((each for each in connections.settings if branch_names.tag_of(each) == tag), tag)


def caller_lock(gid: str, alias: str) -> str:
    """Return the SQL for the key of the advisory lock that the caller's open transaction holds.

    The caller takes it before any branch is prepared. It therefore shows a live caller, even
    through a pooler, and no abort is written while a commit is still possible.
    """
    return f"hashtextextended('{gid}:{branch_names.tag_of(alias)}', 2)"


def insert_sql(gid: str, seq: int, details_literal: str) -> str:
    """Return the statement that adds a record to the block's open transaction."""
    values = f"'{key_of(gid, seq)}', 'committed', {details_literal}, clock_timestamp()"
    return f"{_INSERT} VALUES ({values})"


def prepared_ages(sessions: Sessions, using: str, *, prefix: str = "") -> dict[str, float]:
    """Return the age in seconds of each prepared transaction by its name, oldest first."""
    (rows,) = sessions.query(using, _PREPARED.format(prefix=prefix))
    return {name: float(age_s) for name, age_s in rows}


def prepared(sessions: Sessions, using: str, gid: str | None = None) -> list[Prepared]:
    """Return this node's prepared branches, or those of one commit, oldest first."""
    node = conf.current().node
    prefix = branch_names.PREFIX + (f"{node}-" if gid is None else f"{gid}:")
    return [
        Prepared(using=using, name=name, age_s=age_s)
        for text, age_s in prepared_ages(sessions, using, prefix=prefix).items()
        if (name := branch_names.parse(text)) is not None and node_of(name.gid) == node
    ]


def using_of(sessions: Sessions, gid: str, member: CommitMember) -> str:
    """Return this process's alias of a member. Another node may have other names for it."""
    if not member.identity or node_of(gid) == conf.current().node:
        return member.alias
    if member.identity not in sessions.aliases:
        for alias in sorted(postgresql_aliases(), key=lambda alias: alias != member.alias):
            with suppress(Obstacle):
                sessions.aliases.setdefault(identity_of(sessions, alias), alias)
            if member.identity in sessions.aliases:
                break
    return sessions.aliases.setdefault(member.identity, member.alias)


def read(sessions: Sessions, gid: str, seq: int, member: CommitMember) -> Reading:
    """Read a branch in its database. Raises Obstacle, also for a standby, which may lag."""
    statements = (
        _ABOUT,
        _PREPARED.format(prefix=branch_names.prefix_of(gid, seq)),
        _READ.format(key=key_of(gid, seq)),
    )
    using = using_of(sessions, gid, member)
    about, branches, stored = sessions.query(using, ";".join(statements))
    identity, has_standbys = _require_primary(sessions, using, about[0])
    outcome, details = stored[0] if stored else ("", "")
    return Reading(
        outcome=Outcome(outcome) if outcome else None,
        details=parse_details(using, gid, details) if details else None,
        prepared_as=branches[0][0] if branches else None,
        is_named_database=identity == member.identity,
        has_standbys=has_standbys,
    )


def identity_of(sessions: Sessions, using: str) -> str:
    """Return the identity of the primary that now has this alias. Raises Obstacle."""
    (about,) = sessions.query(using, _ABOUT)
    return _require_primary(sessions, using, about[0])[0]


def write_abort(sessions: Sessions, commit: CommitDetails) -> bool:
    """Write an abort, unless there is a decision, or the caller's transaction is still open.

    Return whether it was written.
    """
    decider = commit.members[0]
    key = key_of(commit.gid, DECIDER_SEQ)
    # The lock comes first, so that the insert's snapshot has all that its last holder committed.
    *_, inserted = sessions.query(
        using_of(sessions, commit.gid, decider),
        f"""SELECT set_config('concord.may_abort', (
            pg_try_advisory_xact_lock({caller_lock(commit.gid, decider.alias)})
            AND {IDENTITY} = '{decider.identity}')::text, true), {MAKE_DURABLE};
        {_INSERT} SELECT '{key}', 'aborted', {ascii_literal(commit.to_json())}, clock_timestamp()
        WHERE current_setting('concord.may_abort') = 'true' AND NOT EXISTS ({_READ.format(key=key)})
        ON CONFLICT DO NOTHING RETURNING 1""",
    )
    return bool(inserted)


def flush(sessions: Sessions, gid: str, seq: int, using: str) -> bool:
    """Wait until the standbys have all that was read. Return False if another session does."""
    (rows,) = sessions.query(using, _FLUSH.format(key=key_of(gid, seq)))
    return bool(rows)


def _require_primary(sessions: Sessions, using: str, about: Sequence[str]) -> tuple[str, bool]:
    identity, is_standby, has_standbys = about
    if is_standby == "t":
        sessions.drop(using)
        raise Obstacle(using, "is a standby")
    return identity, has_standbys == "t"
