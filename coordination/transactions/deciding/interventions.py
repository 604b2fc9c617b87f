"""What an operator can do to a commit that `lookup` has found. The callers audit it."""

from collections.abc import Iterable
from contextlib import suppress
from dataclasses import replace

from coordination.exceptions import InvalidArgument, OutcomeUnknown
from coordination.kernel.text_sanitizer import note_text
from coordination.transactions.core.live_commit import LiveCommit, PartState
from coordination.transactions.core.types import Outcome, TransactionStatus
from coordination.transactions.deciding import finish_notes, lookup, records, recovery
from coordination.transactions.deciding.records import Prepared
from coordination.transactions.deciding.sessions import Obstacle, Sessions
from coordination.transactions.stores.backends import store

# A session that is not idle is committing, or belongs to another process that writes the abort.
_END_CALLER = """
SELECT pg_terminate_backend(pid, 1000) FROM pg_locks JOIN pg_stat_activity USING (pid)
WHERE locktype = 'advisory' AND granted AND objsubid = 1 AND datname = current_database()
    AND (classid::bigint << 32 | objid::bigint) = {lock} AND state = 'idle in transaction'"""


def retry(commits: Iterable[LiveCommit], *, reason: str = recovery.REASON, actor: str = "") -> None:
    """Run recovery now. That spares a live caller, and skips the databases that are down."""
    with Sessions() as sessions:
        for commit in commits:
            if commit.decider in commit.lost:  # an abort could contradict another part's record
                continue
            for part in commit.prepared:
                with suppress(Obstacle):
                    for branch in records.prepared(sessions, part.alias, commit.gid):
                        recovery.resolve(sessions, branch, reason=reason, actor=actor)


def decide(
    commit: LiveCommit, requested: Outcome, *, reason: str, actor: str = ""
) -> TransactionStatus:
    """Abort an undecided commit, or apply its decision. Return its status, which has an outcome.

    Raises InvalidArgument if that is not possible, and OutcomeUnknown if it is not possible yet.
    """
    gid = commit.gid
    alias = commit.decider.alias
    if commit.prepared and commit.decider in commit.lost:
        raise InvalidArgument(
            f"transaction {gid} cannot be finished from its decision, because database {alias!r} "
            f"was replaced or has lost it. See `manage.py concord resolve {gid} --explain`.",
            name=gid,
        )
    is_open = commit.outcome is None and commit.decider.state is PartState.EMPTY
    if is_open and requested is Outcome.COMMITTED:
        raise InvalidArgument(
            f"{gid} cannot be committed: only its caller can commit its writes in database "
            f"{alias!r}. Wait for the caller, or abort the transaction.",
            name=gid,
        )
    if is_open:
        # Without the right to do so, the server ends the session at the commit's time limit.
        with Sessions() as sessions, suppress(Obstacle):
            sessions.query(alias, _END_CALLER.format(lock=records.caller_lock(gid, alias)))
    retry([commit], reason=note_text(reason, what="reason"), actor=actor)
    after = lookup.find(gid)
    status = store().status(gid) if after is None else after.status
    if status is None or status.outcome is None:
        problem = (after or commit).decider.error or f"database {alias!r} has no decision yet"
        raise OutcomeUnknown(
            f"The outcome of transaction {gid} is unknown: {problem}. Try again, or see "
            f"`manage.py concord resolve {gid} --explain`.",
            name=gid,
            store=alias,
        )
    return replace(status, decided_now=is_open and status.outcome is requested)


def force(commit: LiveCommit, requested: Outcome, *, actor: str = "") -> int:
    """Finish the branches of a commit that has lost a database, and return their number.

    Raises InvalidArgument if that is not allowed, and OutcomeUnknown if a database fails.
    """
    gid = commit.gid
    if (refusal := commit.why_not_forced(requested)) is not None:
        raise InvalidArgument(f"transaction {gid} cannot be {requested}: {refusal}.", name=gid)
    try:
        with Sessions() as sessions:
            branches: list[Prepared] = []
            for part in commit.prepared:
                branches += records.prepared(sessions, part.alias, gid)
            branches.sort(key=lambda branch: (branch.name.has_messages, branch.name.seq))
            finisher = finish_notes.this_process(actor=actor)
            return sum(
                finish_notes.finish(sessions, each.using, str(each.name), requested, by=finisher)
                for each in branches
            )
    except Obstacle as obstacle:
        raise OutcomeUnknown(
            f"transaction {gid} may be only partly {requested}: {obstacle}. Repeat the call with "
            "the same outcome.",
            name=gid,
            store=obstacle.alias,
        ) from obstacle
