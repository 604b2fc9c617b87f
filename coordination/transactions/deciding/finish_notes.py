"""Finishes a branch outside the usual course of its commit, and notes when and by whom.

A note is a row of `concord_commit` in the branch's database, with the key `cr:<gid>:<seq>`. No
decision depends on it, so a note that cannot be written holds up nothing.

COMMIT PREPARED cannot share a transaction with a write. The note is therefore opened before it,
which makes the importer wait, and closed after it. A note that stays open shows only that the
branch was still prepared.
"""

import json
from collections.abc import Collection, Iterable, Sequence
from contextlib import suppress

from coordination.connections.django_db.pending_query import ascii_literal
from coordination.kernel.text_sanitizer import storable
from coordination.runtime.process_identity import identity
from coordination.transactions.core import branch_names
from coordination.transactions.core.late_finishes import Finisher, FinisherRole, LateFinish
from coordination.transactions.core.types import Outcome
from coordination.transactions.deciding.sessions import REQUEST_S, Obstacle, Sessions

PREFIX = "cr:"
UNDER_WAY_S = 2 * REQUEST_S
"""An older open note is that of a process which has died."""

# A note waits neither for a synchronous standby nor long for a lock.
_SETTINGS = "SET LOCAL synchronous_commit = local; SET LOCAL lock_timeout = '100ms'"
_OPEN = """
INSERT INTO concord_commit AS c (branch_gid, outcome, details, at)
SELECT '{key}', 'finishing',
    jsonb_build_object('prepared_us', (extract(epoch FROM prepared) * 1000000)::bigint)::text,
    clock_timestamp()
FROM pg_prepared_xacts WHERE gid = '{name}'
ON CONFLICT (branch_gid) DO UPDATE SET outcome = excluded.outcome, at = excluded.at
WHERE c.outcome <> 'finished'"""
_CLOSE = """
UPDATE concord_commit SET outcome = 'finished', at = clock_timestamp(),
    details = (details::jsonb || {finisher}::jsonb)::text
WHERE branch_gid = '{key}'"""
_GIVE_UP = """
UPDATE concord_commit SET outcome = 'seen' WHERE branch_gid = '{key}' AND outcome = 'finishing'"""
_READ = f"""
SELECT branch_gid, details, (extract(epoch FROM at) * 1000000)::bigint,
    outcome = 'finishing' AND at > clock_timestamp() - interval '{UNDER_WAY_S} s'
FROM concord_commit WHERE branch_gid = ANY({{keys}})"""


def this_process(*, actor: str = "") -> Finisher:
    """Return the finisher of another process's commit: the operator `actor`, or else recovery."""
    if actor:
        return Finisher(FinisherRole.OPERATOR, storable(str(actor)))
    return Finisher(FinisherRole.RECOVERY, identity())


def keys_beside(record_keys: Iterable[str]) -> list[str]:
    """Return the keys of the notes of the branches whose records have these keys."""
    return [PREFIX + key.removeprefix("cc:") for key in record_keys]


def finish(sessions: Sessions, using: str, name: str, outcome: Outcome, *, by: Finisher) -> bool:
    """Finish a prepared branch. Return False if another process has. Raises Obstacle."""
    parsed = branch_names.parse(name)
    assert parsed is not None
    key = f"{PREFIX}{parsed.gid}:{parsed.seq}"
    _write(sessions, using, _OPEN.format(key=key, name=name))
    try:
        has_finished = sessions.finish(using, name, outcome)
    except Obstacle:
        _write(sessions, using, _GIVE_UP.format(key=key))
        raise
    finisher = ascii_literal(json.dumps({"reason": by.reason}))
    closing = _CLOSE if has_finished else _GIVE_UP
    _write(sessions, using, closing.format(key=key, finisher=finisher))
    return has_finished


def read_sql(record_keys: Collection[str]) -> str:
    """Return the query for `parse`."""
    return _READ.format(keys="'{" + ",".join(keys_beside(record_keys)) + "}'::text[]")


def parse(rows: Iterable[Sequence[str]]) -> dict[str, LateFinish]:
    """Return the notes by the keys of their branches' records. Leave out damaged ones."""
    notes = {}
    for key, details, at_us, is_under_way in rows:
        with suppress(AttributeError, KeyError, TypeError, ValueError):
            stored = json.loads(details)
            finisher = Finisher.from_reason(stored.get("reason", ""))
            notes["cc:" + key.removeprefix(PREFIX)] = LateFinish(
                finisher=finisher or Finisher(FinisherRole.UNKNOWN),
                prepared_us=int(stored["prepared_us"]),
                at_us=int(at_us),
                is_under_way=is_under_way == "t",
            )
    return notes


def _write(sessions: Sessions, using: str, sql: str) -> None:
    with suppress(Obstacle):
        sessions.query(using, f"{_SETTINGS}; {sql}")
