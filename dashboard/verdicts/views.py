"""Dashboard views for a verdict: the result of checking that one of Concord's guarantees holds.

They show its evidence and violations, and let an operator acknowledge the violations.
"""

from __future__ import annotations

from typing import Any

from django.http import Http404, HttpRequest, HttpResponse
from django.utils.translation import gettext as _
from django.utils.translation import ngettext
from django.views.decorators.http import require_safe

from coordination.base.admin.operator_actions import ActionAttempt, ActionMessage, operator_action
from coordination.base.observer.guarantee_checks.comparisons import BATCH_WITHIN_S
from coordination.base.observer.operations import acknowledge as acknowledge_violations
from coordination.base.observer.verdict_state import VerdictState
from coordination.security.audit.actions import Action
from coordination.translatable import Text

from ..event_log.freshness import read_freshness
from ..format.guarantee_descriptions import ATOMICITY, GUARANTEES
from ..format.humanize import duration
from ..format.labels import VERDICTS
from ..format.timestamps import now_ms
from ..limits import VIOLATION_ROWS
from ..package import reverse_page
from ..web.actions import ActionPage, disabled_reason, named
from ..web.page import render_page
from ..web.permissions import viewer_required
from .queries import VerdictRow, all_verdicts, get_verdict, list_violations


@require_safe
@viewer_required
def verdict_detail(request: HttpRequest, name: str) -> HttpResponse:
    """Render a verdict's page."""
    if name not in GUARANTEES:
        raise Http404(_("No verdict named {name} exists.").format(name=name))
    record, violations, now = get_verdict(name), list_violations(name), now_ms()
    freshness = read_freshness()
    is_stale = freshness.is_stale
    state = record.state_at(now, is_data_stale=is_stale)
    verdicts = all_verdicts()
    open_ids = [row.pk for row in violations if row.acknowledged_ms is None]
    return render_page(
        request,
        "verdict.html",
        title=record.title,
        current="verdicts",
        data={
            "verdict": record.to_json(),
            "every": [row.to_json() for row in verdicts],
            "open": len(open_ids),
            "at": now,
        },
        freshness=freshness,
        record=record,
        state=state,
        hue=VERDICTS[state][1],
        sentence=summarize(record, now, is_data_stale=is_stale),
        violations=violations,
        databases=_databases(record),
        in_doubt=record.evidence.get("in_doubt", []),
        batch_within_s=round(BATCH_WITHIN_S),
        promise=GUARANTEES[name],
        of_events=name != ATOMICITY,
        every=[(row, *VERDICTS[row.state_at(now, is_data_stale=is_stale)]) for row in verdicts],
        open_ids=open_ids,
        disabled_reason=disabled_reason(request, Action.ACKNOWLEDGE_VIOLATION),
    )


def _displayed_ids(attempt: ActionAttempt) -> list[int]:
    texts = attempt.form.get("violations", "").split(",")
    return [int(text) for text in texts if text.isdecimal()][:VIOLATION_ROWS]


@ActionPage(named("violation"), lambda attempt: reverse_page("verdict", attempt.name)).view
@operator_action(Action.ACKNOWLEDGE_VIOLATION, _displayed_ids)
def acknowledge(attempt: ActionAttempt, ids: list[int]) -> ActionMessage:
    """Acknowledge the violations that the page displayed. Newer violations stay open."""
    count = acknowledge_violations(ids, **attempt.audit)
    text = ngettext("Acknowledged {count} violation.", "Acknowledged {count} violations.", count)
    return ActionMessage(text.format(count=count))


def summarize(record: VerdictRow, now: int, *, is_data_stale: bool) -> Text:
    """Summarize the verdict in one sentence. Mirrored in `parts/verdict.js`."""
    if record.stored is VerdictState.VIOLATED or record.checked_ms is None:
        return record.summary
    if is_data_stale:
        return _("The guarantee is unproven, because the observer's data is out of date.")
    if record.is_outdated_at(now):
        silence = duration(now - record.checked_ms)
        return _("The auditor has not reported for {duration}.").format(duration=silence)
    return record.summary


def _databases(record: VerdictRow) -> list[dict[str, Any]]:
    databases = record.evidence.get("databases", {})
    return [{"alias": alias, **about} for alias, about in sorted(databases.items())]
