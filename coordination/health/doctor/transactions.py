"""Report transactions that are orphaned, not atomic or overdue for pruning."""

from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import islice
from typing import Any

from django.core.checks import CheckMessage, Warning  # noqa: A004

from coordination import conf
from coordination.connections.django_db import database
from coordination.connections.django_db.database import UNREACHABLE, Statement, StatementError
from coordination.health.doctor import Probe, ProbeFinding
from coordination.kernel.transaction_ids import parse_branch_gid
from coordination.transactions.branches import role_ownership
from coordination.transactions.core import branch_names
from coordination.transactions.core.types import Outcome
from coordination.transactions.diagnostics import stuck_transactions
from coordination.transactions.diagnostics.explanation import BlockingBranch
from coordination.transactions.recovery import lost_transactions, orphans
from coordination.transactions.recovery.pruner import PruneCandidate, RetainReason, candidates

NAME = "transactions"
REPORTED_MAX = 5
OVERDUE_MAX = 500
_RETENTION_HINTS = {
    RetainReason.UNFINISHED: "Run `manage.py concord resolve` to see why they have not finished.",
    RetainReason.UNAUDITED: (
        "Run `manage.py concord run`, and make sure that it can reach every database."
    ),
    RetainReason.UNACKNOWLEDGED: (
        "Repair the branches that contradict the outcome, then acknowledge the transactions."
    ),
    RetainReason.UNOBSERVED: "Run `manage.py concord run`.",
    RetainReason.PREPARED: (
        "A branch is still prepared although its transaction finished. Run `manage.py concord run`."
    ),
    RetainReason.UNSEEN: (
        "A database that holds one of their branches is unreachable. Restore access to it."
    ),
}
OLDEST = """
SELECT count(*), (extract(epoch FROM clock_timestamp() - min(created_at)) / 86400)::float8
FROM (SELECT created_at FROM concord_transaction ORDER BY created_at LIMIT 1) AS t"""
VIOLATIONS = """
SELECT v.gid, count(*), min(v.sentence), coalesce(max(t.heuristic), ''), count(*) OVER ()
FROM concord_violation v LEFT JOIN concord_transaction t ON t.gid = v.gid
WHERE v.verdict = 'atomicity' AND v.acknowledged_at IS NULL
GROUP BY v.gid ORDER BY max(v.found_at) DESC LIMIT %s"""
CONSISTENT_HEURISTICS = {"commit": "committed", "rollback": "rolled back"}
"""The report's wording for a transaction whose branches all went against the decided outcome.

The key says what the branches did instead: all committed, or all rolled back.
"""


def probe() -> Probe:
    """Check the coordinator's database for transactions that need an operator's attention.

    An unreachable database is reported, not raised.
    """
    try:
        using = conf.current().transactions.using
        oldest, violations = database.run(
            using,
            Statement(OLDEST),
            Statement(VIOLATIONS, (REPORTED_MAX,)),
        )
        ((count, days),) = oldest.rows
        overdue = candidates(limit=OVERDUE_MAX)
        orphaned = stuck_transactions.orphaned()[:REPORTED_MAX]
    except StatementError as error:
        # The tables are missing. The database probe reports that.
        detail = f"query failed with SQLSTATE {error.sqlstate}"
        return Probe(name=NAME, answered=True, detail=detail, finding=ProbeFinding.UNKNOWN)
    except UNREACHABLE as error:
        return Probe(name=NAME, answered=False, detail=" ".join(str(error).split()))
    detail = (
        f"the oldest stored transaction began {_describe_age(days)} ago"
        if count
        else "no transactions are stored"
    )
    messages = (
        *(_orphan_warning(each) for each in orphaned),
        *islice(_unfinishable_warnings(), REPORTED_MAX),
        *_violation_warnings(violations.rows),
        *_retention_warnings(overdue),
    )
    return Probe(name=NAME, answered=True, detail=detail, messages=messages)


def _describe_age(days: float) -> str:
    if days >= 1:
        return f"{days:.1f} days"
    minutes = int(days * 1440)
    if minutes >= 60:
        return _count(minutes // 60, "hour", "hours")
    return _count(minutes, "minute", "minutes") if minutes else "less than a minute"


def _count(number: int, singular: str, plural: str) -> str:
    return f"{number} {singular if number == 1 else plural}"


def _orphan_warning(branch: BlockingBranch) -> CheckMessage:
    parsed = parse_branch_gid(branch.branch_gid)
    assert parsed is not None
    gid, evidence = parsed[0], lost_transactions.gather_evidence(branch.branch_gid)
    flags = {Outcome.COMMITTED: "--commit", Outcome.ABORTED: "--abort"}
    flag = "--commit (or --abort)" if evidence.outcome is None else flags[evidence.outcome]
    return Warning(
        f"The transaction {gid} has no row in the coordinator's database, but still has a "
        f"branch: {branch.sentence}.",
        hint="A failover to a lagging standby or a restored backup can lose rows, and only an "
        f"operator can finish such a transaction. Evidence for this one: {evidence.sentence}. "
        f"Run: manage.py concord resolve {gid} --orphan {flag} --reason '...'. Omit the gid "
        f"and {flag} to finish all orphaned transactions.",
        id="concord.W143",
    )


def _unfinishable_warnings() -> Iterator[CheckMessage]:
    """Warn about prepared transactions that this database user may not commit or roll back."""
    node = conf.current().node
    for using in orphans.aliases():
        try:
            branches = role_ownership.foreign_branches(using, f"cc:{node}-")
            branches += role_ownership.foreign_branches(using, f"{branch_names.PREFIX}{node}-")
        except (StatementError, *UNREACHABLE):
            continue  # the probe of that database reports it
        oldest_by_owner = {branch.owner: branch for branch in reversed(branches)}
        for branch in oldest_by_owner.values():
            if (reason := role_ownership.why_unfinishable(using, branch)) is not None:
                yield Warning(
                    f"This process cannot finish a prepared branch: {reason}.",
                    hint="The sweeper and the workers must be able to finish every branch. Until "
                    "they can, such a branch keeps its row locks after a crash of its process.",
                    id="concord.W100",
                )


def _violation_warnings(rows: Sequence[tuple[Any, ...]]) -> Iterator[CheckMessage]:
    for gid, count, sentence, heuristic, _ in rows:
        yield _violation_warning(gid, count, sentence, heuristic)
    if rows and (more := rows[0][-1] - len(rows)):
        yield Warning(
            f"{_count(more, 'more transaction has', 'more transactions have')} branches that "
            "contradict the outcome.",
            hint="This can follow a failover that lost commits. `manage.py concord verify` lists "
            "them all, and you can acknowledge them in bulk in the Django admin.",
            id="concord.W144",
        )


def _violation_warning(gid: str, count: int, summary: str, heuristic: str) -> CheckMessage:
    more = f", and {count - 1} more" if count > 1 else ""
    problem, remedy = "is not atomic", "Manually repair the branches that contradict the outcome"
    if heuristic in CONSISTENT_HEURISTICS:
        problem = (
            f"was {CONSISTENT_HEURISTICS[heuristic]} on every branch, against the decided outcome"
        )
        remedy = "The data is consistent. Correct anything that relied on the reported outcome"
    return Warning(
        f"The transaction {gid} {problem}: {summary}{more}.",
        hint=f"{remedy}. Then run: manage.py concord resolve {gid} --acknowledge --reason '...'.",
        id="concord.W144",
    )


def _retention_warnings(overdue: Sequence[PruneCandidate]) -> Iterator[CheckMessage]:
    """Warn about transactions that are past the retention period but cannot be pruned.

    Yield one warning for each reason that prevents pruning.
    """
    if conf.is_silenced("concord.W141.retention"):
        return
    blocked = [
        each
        for each in overdue
        if each.retained not in (None, RetainReason.YOUNG, RetainReason.ELSEWHERE)
    ]
    oldest = {each.retained: each for each in reversed(blocked)}
    for why, count in Counter(each.retained for each in blocked).items():
        assert why is not None
        at_least = "at least " if len(overdue) == OVERDUE_MAX else ""
        subject = at_least + _count(count, "transaction is", "transactions are")
        yield Warning(
            f"{subject} past the retention period but cannot be pruned "
            f"(reason: {why}). The oldest is {oldest[why].gid} "
            f"from {oldest[why].began_at:%Y-%m-%d}.",
            hint=_RETENTION_HINTS[why],
            id="concord.W141",
        )
