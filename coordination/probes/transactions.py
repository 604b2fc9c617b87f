"""The transactions themselves: which are stuck and why, and which cannot be forgotten."""

from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import islice
from typing import Any

from django.core.checks import CheckMessage, Warning  # noqa: A004

from coordination import conf
from coordination.connections import database
from coordination.connections.database import UNREACHABLE, Statement, StatementRefused
from coordination.kernel.gids import parse_branch_gid
from coordination.probes import Probe
from coordination.transactions import orphans, remains, situations
from coordination.transactions.branches import ownership
from coordination.transactions.explaining import Explanation, Radius
from coordination.transactions.forgetting import Candidate, Kept, candidates
from coordination.transactions.types import Outcome

NAME = "transactions"
SHOWN_MAX = 5
OVERDUE_MAX = 500
_REMEDIES = {
    Kept.UNFINISHED: "See why it does not end: manage.py concord resolve.",
    Kept.UNAUDITED: "Let manage.py concord observe run, and see that it reaches every database.",
    Kept.UNACKNOWLEDGED: "Put right what ended otherwise, then acknowledge it.",
    Kept.UNOBSERVED: "Let manage.py concord observe run.",
    Kept.PREPARED: "A branch is prepared after the end: let manage.py concord sweep run.",
    Kept.UNSEEN: "A database of its branches does not answer.",
}
OLDEST = """
SELECT count(*), (extract(epoch FROM clock_timestamp() - min(created_at)) / 86400)::float8
FROM (SELECT created_at FROM concord_transaction ORDER BY created_at LIMIT 1) AS t"""
LATE_MINUTES = 15
LATE = """
SELECT count(*), (array_agg(reason ORDER BY decided_at DESC))[1] FROM concord_transaction
WHERE created_at > statement_timestamp() - make_interval(mins => %s)
    AND outcome = 'aborted' AND decided_at >= deadline_at"""

BROKEN = """
SELECT v.gid, count(*), min(v.sentence), coalesce(max(t.heuristic), ''), count(*) OVER ()
FROM concord_violation v LEFT JOIN concord_transaction t ON t.gid = v.gid
WHERE v.verdict = 'atomicity' AND v.acknowledged_at IS NULL
GROUP BY v.gid ORDER BY max(v.found_at) DESC LIMIT %s"""
WHOLE = {"commit": "committed", "rollback": "rolled back"}
"""Heuristic outcomes in which no part contradicts another."""


def probe() -> Probe:
    """Ask the coordinator's rows; never raises for a database that is down."""
    try:
        using = conf.current().transactions.using
        oldest, late, broken = database.run(
            using,
            Statement(OLDEST),
            Statement(LATE, (LATE_MINUTES,)),
            Statement(BROKEN, (SHOWN_MAX,)),
        )
        ((count, days),) = oldest.rows
        stuck, overdue = situations.stuck(limit=SHOWN_MAX), candidates(limit=OVERDUE_MAX)
        orphaned = situations.orphaned()[:SHOWN_MAX]
    except StatementRefused as error:
        # Without tables, of which the probe of the database tells.
        return Probe(name=NAME, answered=True, detail=f"cannot be asked: {error.sqlstate}")
    except UNREACHABLE as error:
        return Probe(name=NAME, answered=False, detail=" ".join(str(error).split()))
    detail = f"the oldest began {days:.1f} days ago" if count else "none is remembered"
    messages = (
        *(_orphaned(each) for each in orphaned),
        *islice(_unfinishable(), SHOWN_MAX),
        *_broken(broken.rows),
        *_stuck(stuck),
        *_late(*late.rows[0]),
        *_overdue(overdue),
    )
    return Probe(name=NAME, answered=True, detail=detail, messages=messages)


def _orphaned(found: Radius) -> CheckMessage:
    parsed = parse_branch_gid(found.branch_gid)
    assert parsed is not None
    gid, told = parsed[0], remains.read(found.branch_gid)
    wish = {Outcome.COMMITTED: "--commit", Outcome.ABORTED: "--abort"}
    verb = "--commit (or --abort)" if told.outcome is None else wish[told.outcome]
    return Warning(
        f"Of the transaction {gid} no row is known here, and a branch is left: {found.sentence}.",
        hint="Rows are lost with a failover to a standby that lags, or when a backup is restored, "
        f"and only a person can end it then. Of this one {told.sentence}: manage.py concord "
        f"resolve {gid} --orphan {verb} --reason '...'. Without the gid and {verb} all such are "
        "ended so.",
        id="concord.W143",
    )


def _unfinishable() -> Iterator[CheckMessage]:
    """Name the prepared branches that a process with this database user cannot finish."""
    for using in orphans.aliases():
        try:
            branches = ownership.foreign_branches(using, f"cc:{conf.current().node}-")
        except (StatementRefused, *UNREACHABLE):
            continue  # the probe of that database reports it
        oldest_by_owner = {branch.owner: branch for branch in reversed(branches)}
        for branch in oldest_by_owner.values():
            if (reason := ownership.obstacle(using, branch)) is not None:
                yield Warning(
                    f"This process cannot finish a prepared branch: {reason}.",
                    hint="The sweeper and the workers must be able to finish every branch. Until "
                    "they can, such a branch keeps its row locks after a crash of its process.",
                    id="concord.W100",
                )


def _broken(rows: Sequence[tuple[Any, ...]]) -> Iterator[CheckMessage]:
    for gid, count, sentence, heuristic, _ in rows:
        yield _torn(gid, count, sentence, heuristic)
    if rows and (more := rows[0][-1] - len(rows)):
        yield Warning(
            f"{more} more transactions ended otherwise than decided.",
            hint="manage.py concord verify lists them all, as after a failover that has lost "
            "commits. The Django admin acknowledges many at once.",
            id="concord.W144",
        )


def _torn(gid: str, count: int, sentence: str, heuristic: str) -> CheckMessage:
    more = f", and {count - 1} more" if count > 1 else ""
    told, remedy = "is not atomic", "Put right by hand what ended otherwise"
    if heuristic in WHOLE:
        told = f"was {WHOLE[heuristic]} everywhere, and decided otherwise"
        remedy = "Its data is whole. Tell whoever was told the outcome"
    return Warning(
        f"The transaction {gid} {told}: {sentence}{more}.",
        hint=f"{remedy}, then: manage.py concord resolve {gid} --acknowledge --reason '...'.",
        id="concord.W144",
    )


def _stuck(stuck: Sequence[Explanation]) -> Iterator[CheckMessage]:
    for each in stuck:
        radius = "".join(f" {one.sentence}." for one in each.radius)
        yield Warning(
            f"The transaction {each.gid} is stuck. {each.sentence}{radius}",
            hint="When the cause is gone: manage.py concord resolve --retry-all --reason '...'.",
            id="concord.W140",
        )


def _late(count: int, reason: str | None) -> Iterator[CheckMessage]:
    """What was aborted for want of a vote: where no worker runs, nothing is ever stuck."""
    if count:
        yield Warning(
            f"Of the transactions of the last {LATE_MINUTES} minutes {count} were aborted because "
            f"their deadline had passed. The last one: {' '.join((reason or '').split())}",
            hint="Are there workers for their participants, enough of them, and quick enough?",
            id="concord.W142",
        )


def _overdue(overdue: Sequence[Candidate]) -> Iterator[CheckMessage]:
    """What began before the retention and cannot be forgotten, by reason."""
    kept = [each for each in overdue if each.kept not in (None, Kept.YOUNG, Kept.ELSEWHERE)]
    oldest = {each.kept: each for each in reversed(kept)}
    for why, count in Counter(each.kept for each in kept).items():
        assert why is not None
        many = f"at least {count}" if len(overdue) == OVERDUE_MAX else str(count)
        yield Warning(
            f"Older than the retention and not forgotten, because {why}: {many} transactions, the "
            f"oldest {oldest[why].gid} of {oldest[why].began_at:%Y-%m-%d}.",
            hint=_REMEDIES[why],
            id="concord.W141",
        )
