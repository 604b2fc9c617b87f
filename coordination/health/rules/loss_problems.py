"""Finds and describes stores that have lost data, and events that were dropped unchecked."""

from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from itertools import groupby
from operator import itemgetter
from typing import Any, Final
from urllib.parse import urlencode

from django.utils.text import format_lazy
from django.utils.translation import gettext_lazy as _
from django.utils.translation import ngettext_lazy

from coordination.health import thresholds
from coordination.health.causes import Cause, HealthStatus
from coordination.health.facts import CoordinatorFacts
from coordination.health.findings import (
    AffectedObject,
    PageLink,
    ProblemDescription,
    ProblemKey,
    RawProblem,
)
from coordination.health.object_names import name_in
from coordination.health.rules.definitions import CauseDefinition, Params, QueryRule, RuleSet
from coordination.health.rules.text_parts import concord_command
from coordination.health.sql import sql_ms
from coordination.kernel.timestamps import from_us
from coordination.translatable import Text, join_sentences

REPORTS_MAX: Final = 200
"""How many of a store's reports the health check reads."""
BROKER: Final = "broker"
"""Begins the subject of a loss of the Celery broker's data. See `broker_losses`."""
RESEND_SLACK_MS: Final = 30_000
"""One sweeper may send tasks again before another has dated the same loss."""

COLUMNS: Final = f"""id, store, kind, lost, unproven, names, {sql_ms("since")} AS since_ms,
    {sql_ms("until")} AS until_ms, {sql_ms("found_at")} AS found_ms"""
SQL: Final = f"""
SELECT report.*
FROM unnest(ARRAY(SELECT DISTINCT store FROM concord_loss WHERE acknowledged_at IS NULL)) s(name),
LATERAL (SELECT {COLUMNS} FROM concord_loss WHERE store = s.name AND acknowledged_at IS NULL
    ORDER BY id LIMIT {REPORTS_MAX}) AS report"""  # noqa: S608

# A loss leaves a gap too, but is reported as a loss.
GAPS_SQL: Final = """
SELECT name FROM concord_verdict, CAST(evidence->>'last_gap_at' AS timestamptz) AS gap_at
WHERE name <> 'cache_staleness' AND gap_at > statement_timestamp() - interval '1 day'
    AND NOT EXISTS (SELECT FROM concord_loss WHERE unproven ? name
        AND coalesce(acknowledged_at, 'infinity') > gap_at - interval '1 minute')"""

KINDS: Final[dict[str, Text]] = {
    "emptied": _("It was emptied or replaced."),
    "went_back": _("It went back to an earlier state, as after a restore, a crash or a failover."),
    "replaced": _("A copy replaced it while no observer ran, and may lack the last changes."),
    "deleted": _("Some of its keys or rows are gone."),
    "events_gone": _("Changes that it had recorded are gone from its event log."),
}
"""What happened to the store. An earlier entry explains the later ones."""
_TITLES: Final = {
    "": _("Store {name} has lost data"),
    "cache": _("Cache {name} has lost data"),
    "database": _("Database {name} has lost data"),
}
_REPLACED_TITLES: Final = {
    "": _("Store {name} may have lost data"),
    "database": _("Database {name} may have lost data"),
}
_GUARANTEES: Final = {
    "atomicity": _("Atomicity"),
    "mutual_exclusion": _("Mutual exclusion"),
    "counter_history": _("Counter history"),
    "queue_balance": _("Queue balance"),
    "cache_staleness": _("Cache staleness"),
}


def _find_losses(
    rows: list[dict[str, Any]], _facts: CoordinatorFacts, _ongoing: Collection[ProblemKey]
) -> Iterator[RawProblem]:
    """Yield a problem for each store in the rows of `SQL`."""
    for _store, reports in groupby(
        sorted(rows, key=itemgetter("store", "id")), itemgetter("store")
    ):
        yield summarize(list(reports))


def summarize(reports: Sequence[Mapping[str, Any]]) -> RawProblem:
    """Merge one store's reports, each with the fields of `COLUMNS`, into a problem."""
    lost: Counter[str] = Counter()
    for report in reports:
        lost.update(report["lost"])
    names = list(dict.fromkeys(tuple(name) for each in reports for name in each["names"]))
    starts = [each["since_ms"] for each in reports if each["since_ms"]]
    is_total = any(each["kind"] == "emptied" and not each["since_ms"] for each in reports)
    return RawProblem(
        cause=Cause.DATA_LOST,
        subject=reports[0]["store"],
        status=HealthStatus.DEGRADED,
        since_ms=min(each["found_ms"] for each in reports),
        params={
            "kinds": sorted({each["kind"] for each in reports}),
            "from_ms": None if is_total else min(starts, default=None),
            "until_ms": max(each["until_ms"] for each in reports),
            "lost": dict(lost),
            "unproven": sorted({name for each in reports for name in each["unproven"]}),
            "affected": [
                AffectedObject(kind, key, name_in(kind, key))
                for kind, key in names[: thresholds.AFFECTED_MAX]
            ],
        },
    )


def _describe_loss(subject: str, params: Params) -> ProblemDescription:
    holder, name = subject.split(" ", 1) if " " in subject else ("", subject)
    if holder == BROKER:
        return _describe_broker_loss(params)
    kinds = params.get("kinds", ())
    titles = _REPLACED_TITLES if kinds == ["replaced"] else _TITLES
    effect: list[Text] = [text for kind, text in KINDS.items() if kind in kinds][:1]
    effect.append(_period(params.get("from_ms"), params.get("until_ms")))
    if lost := params.get("lost"):
        effect.append(format_lazy(_("Known to be lost: {things}."), things=lost_text(lost)))
    if params.get("unproven"):
        effect.append(_unproven(params))
    return ProblemDescription(
        format_lazy(titles.get(holder, titles[""]), name=name),
        join_sentences(*effect),
        _("Find the cause, restore or repeat the work of that period, then acknowledge the loss."),
        concord_command("losses"),
        link=PageLink(_("Review and acknowledge"), "incidents", "losses/"),
    )


def _describe_broker_loss(params: Params) -> ProblemDescription:
    terms = ["is:resent"]
    if "from_ms" in params and "until_ms" in params:
        terms.append(f"sent_since:{_iso(params['from_ms'] - RESEND_SLACK_MS)}")
        terms.append(f"until:{_iso(params['until_ms'] + 1000)}")
    query = urlencode({"q": " ".join(terms)})
    return ProblemDescription(
        _("The Celery broker has lost its data or restarted"),
        _(
            "The sweeper sends the tasks that have vanished again. Any that it cannot send are "
            "reported as lost or held."
        ),
        _("Check the resent tasks. One that has started twice may have repeated its work."),
        concord_command("celery-tasks", "--resent"),
        link=PageLink(_("Review resent tasks"), "celery-tasks", f"?{query}"),
    )


def _iso(ms: int) -> str:
    return f"{from_us(ms * 1000):%Y-%m-%dT%H:%M:%SZ}"


def _find_gaps(
    rows: list[dict[str, Any]], _facts: CoordinatorFacts, _ongoing: Collection[ProblemKey]
) -> Iterator[RawProblem]:
    """Yield the notice for the rows of `GAPS_SQL`."""
    params = {"unproven": sorted(row["name"] for row in rows)}
    yield RawProblem(cause=Cause.EVENTS_DROPPED, status=HealthStatus.OK, params=params)


def _describe_gap(_subject: str, params: Params) -> ProblemDescription:
    """Return the texts of the notice about events that a cap has dropped."""
    effect = _("Within the last day, more events waited than Concord keeps. No data was lost.")
    return ProblemDescription(
        _("Some events were dropped before they were checked"),
        join_sentences(effect, _unproven(params)),
        _("Keep an observer running, and add another if it falls behind."),
    )


def lost_text(lost: Mapping[str, int]) -> Text:
    """Return a list such as "50 messages, 1 counter"."""
    return _join([_count(what, count) for what, count in sorted(lost.items())])


def _count(what: str, count: int) -> Text:
    texts = {
        "messages": ngettext_lazy("{count:,} message", "{count:,} messages", count),
        "queues": ngettext_lazy("{count:,} queue", "{count:,} queues", count),
        "counters": ngettext_lazy("{count:,} counter", "{count:,} counters", count),
        "additions": ngettext_lazy("{count:,} counter change", "{count:,} counter changes", count),
        "locks": ngettext_lazy("{count:,} lock", "{count:,} locks", count),
        "changes": ngettext_lazy("{count:,} cache write", "{count:,} cache writes", count),
        "transactions": ngettext_lazy("{count:,} transaction", "{count:,} transactions", count),
    }
    return format_lazy(texts.get(what, "{count:,} {what}"), count=count, what=what)


def _unproven(params: Params) -> Text:
    names = _join([_GUARANTEES.get(each, each) for each in params.get("unproven", ())])
    return format_lazy(_("Cannot be proved for that period: {guarantees}."), guarantees=names)


def _period(from_ms: int | None, until_ms: int | None) -> Text:
    if until_ms is None:
        return _("Changes may be missing.")
    if from_ms is None:
        return format_lazy(_("Changes made before {end} may be missing."), end=_time(until_ms))
    text = _("Changes made from {start} to {end} may be missing.")
    return format_lazy(text, start=_time(from_ms), end=_time(until_ms))


def _time(ms: int) -> str:
    return f"{from_us(ms * 1000):%Y-%m-%d %H:%M:%S} UTC"


def _join(texts: Sequence[Text]) -> Text:
    return format_lazy(", ".join(["{}"] * len(texts)), *texts)


RULES: Final = RuleSet(
    causes={
        Cause.DATA_LOST: CauseDefinition(_describe_loss, query=QueryRule(SQL, _find_losses)),
        Cause.EVENTS_DROPPED: CauseDefinition(_describe_gap, query=QueryRule(GAPS_SQL, _find_gaps)),
    }
)
