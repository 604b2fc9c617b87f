"""Finds and describes transactions that are in doubt, are stuck or have a heuristic outcome."""

from collections.abc import Collection, Iterator, Sequence
from typing import Final

from django.utils.text import format_lazy
from django.utils.translation import gettext_lazy as _
from django.utils.translation import ngettext_lazy

from coordination.health import thresholds
from coordination.health.causes import Cause
from coordination.health.facts import CoordinatorFacts, ObjectSample
from coordination.health.findings import (
    AffectedObject,
    PageLink,
    ProblemDescription,
    ProblemKey,
    RawProblem,
)
from coordination.health.rules.definitions import CauseDefinition, Params, RuleSet, problem_if_any
from coordination.health.rules.text_parts import concord_command
from coordination.transactions.core.live_commit import LiveCommit
from coordination.translatable import Text, join_sentences

UNFINISHED_LINK: Final = PageLink(
    _("View unfinished transactions"), "transactions", "?q=state:voting,in_doubt,applying,undoing"
)
_STEP_ADVICE: Final = {
    "compensation": _("A compensation that cannot succeed can be marked done by hand."),
    "pivot": _(
        "An external pivot without a result may have taken effect: check, and then commit or "
        "abort the transaction."
    ),
}


def _find(facts: CoordinatorFacts, _ongoing: Collection[ProblemKey]) -> Iterator[RawProblem]:
    yield from problem_if_any(Cause.IN_DOUBT, facts.in_doubt)
    yield from problem_if_any(Cause.STUCK, facts.stuck, steps=facts.stuck_steps)
    yield from problem_if_any(Cause.HEURISTIC, facts.heuristic)


def unfinished_commits(
    commits: Sequence[LiveCommit], *, stuck_ms: int, resend_after_ms: int, now_ms: int
) -> Iterator[RawProblem]:
    """Yield the problems of blocks' prepared commits, by the database that they wait for."""
    late_ms = max(resend_after_ms, thresholds.PAST_DEADLINE_MS)
    groups: dict[ProblemKey, list[LiveCommit]] = {}
    for commit in commits:
        awaited = (commit.in_the_way or commit.pending)[0].alias
        if commit.outcome is None and commit.age_ms > thresholds.IN_DOUBT_MS:
            groups.setdefault((Cause.IN_DOUBT, awaited), []).append(commit)
        elif commit.is_stuck(stuck_ms=stuck_ms, late_ms=late_ms):
            groups.setdefault((Cause.STUCK, awaited), []).append(commit)
    for (cause, alias), group in groups.items():
        affected = [AffectedObject("transaction", commit.gid, commit.name) for commit in group]
        sample = ObjectSample(
            count=len(group),
            since_ms=now_ms - max(commit.age_ms for commit in group),
            objects=tuple(affected[: thresholds.AFFECTED_MAX]),
        )
        yield from problem_if_any(cause, sample, subject=alias)


def _describe_commits(title: Text, alias: str, params: Params) -> ProblemDescription:
    """Link to the oldest commit, because the list of transactions has only ended ones."""
    gid = _first_gid(params)
    effect = _("Prepared branches keep their locks while the commit waits for database {alias}.")
    return ProblemDescription(
        title,
        format_lazy(effect, alias=alias),
        _("If that database is down, bring it back. Then retry the transaction, or see its page."),
        concord_command("resolve", gid, "--explain"),
        link=PageLink(_("View transaction"), "transactions", f"{gid}/"),
    )


def _describe_in_doubt(alias: str, params: Params) -> ProblemDescription:
    count = params.get("count", 1)
    title = ngettext_lazy(
        "{count:,} transaction is in doubt", "{count:,} transactions are in doubt", count
    )
    if alias:
        return _describe_commits(format_lazy(title, count=count), alias, params)
    return ProblemDescription(
        format_lazy(title, count=count),
        _("Prepared branches keep their locks until the outcome is decided."),
        _(
            "The transaction's page names the participant or the session that it waits for. "
            "Fix that, or abort the transaction."
        ),
        concord_command("resolve", _first_gid(params), "--explain"),
        link=PageLink(_("Resolve transactions"), "transactions", "?q=state:in_doubt"),
    )


def _describe_stuck(alias: str, params: Params) -> ProblemDescription:
    count = params.get("count", 1)
    title = ngettext_lazy(
        "{count:,} transaction is stuck", "{count:,} transactions are stuck", count
    )
    if alias:
        return _describe_commits(format_lazy(title, count=count), alias, params)
    fix = _(
        "The transaction's page names the error or the blocking session. Fix that, and "
        "recovery is automatic."
    )
    of_steps = [text for step, text in _STEP_ADVICE.items() if step in params.get("steps", ())]
    return ProblemDescription(
        format_lazy(title, count=count),
        _("Unfinished branches keep their locks, and readers may see a partial result."),
        join_sentences(fix, *of_steps),
        concord_command("resolve", _first_gid(params), "--explain"),
        link=UNFINISHED_LINK,
    )


def _describe_heuristic(_subject: str, params: Params) -> ProblemDescription:
    count = params.get("count", 1)
    title = ngettext_lazy(
        "{count:,} transaction has a heuristic outcome",
        "{count:,} transactions have a heuristic outcome",
        count,
    )
    return ProblemDescription(
        format_lazy(title, count=count),
        _("A branch finished against the decided outcome, so your data may be inconsistent."),
        _("Repair the data, then acknowledge the transaction."),
        concord_command("resolve", _first_gid(params), "--acknowledge", "--reason", "..."),
        link=PageLink(_("Review outcomes"), "transactions", "?q=state:heuristic"),
    )


def _first_gid(params: Params) -> str:
    return next((key for _kind, key, _name in params.get("affected", ())), "GID")


RULES: Final = RuleSet(
    find_in_coordinator=_find,
    causes={
        Cause.IN_DOUBT: CauseDefinition(_describe_in_doubt, check_id="concord.W140"),
        Cause.STUCK: CauseDefinition(_describe_stuck, check_id="concord.W140"),
        Cause.HEURISTIC: CauseDefinition(_describe_heuristic, has_doctor_probe=True),
    },
)
