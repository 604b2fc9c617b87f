"""Shows the Celery beats that health watches, and lets an operator dismiss an alarm."""

from __future__ import annotations

from typing import Final

from django.http import HttpRequest, HttpResponse
from django.utils.translation import gettext as _
from django.views.decorators.http import require_safe

from coordination.base.admin.operator_actions import ActionAttempt, ActionMessage, operator_action
from coordination.security.audit.actions import Action
from coordination.workers.beat_reports.operations import dismiss_beat
from coordination.workers.beat_reports.repository import read_beats

from ..format.timestamps import now_ms
from ..package import reverse_page
from ..web.actions import ActionPage, disabled_reason, named
from ..web.page import render_page
from ..web.permissions import viewer_required

ENTRIES_MAX: Final = 20


@require_safe
@viewer_required
def beat_list(request: HttpRequest) -> HttpResponse:
    """Render the beats, those with an alarm first."""
    beats = sorted(read_beats(), key=lambda beat: not beat.needs_operator)
    rows = [
        {
            "beat": beat,
            "active_ms": now_ms() - beat.advanced_ago_ms,
            "entries": list(beat.schedule.entries.items())[:ENTRIES_MAX],
            "more": max(0, len(beat.schedule.entries) - ENTRIES_MAX),
            "failing": [
                {"name": name, "error": failure.error, "since_ms": now_ms() - failure.first_ago_ms}
                for name, failure in beat.failing_entries.items()
            ],
        }
        for beat in beats
    ]
    return render_page(
        request,
        "beats.html",
        title=_("Celery beats"),
        current="workers",
        crumbs=[(_("Workers"), reverse_page("workers"))],
        data={},
        rows=rows,
        disabled_reason=disabled_reason(request, Action.DISMISS_BEAT),
    )


@ActionPage(named("beat"), lambda _attempt: reverse_page("beats")).view
@operator_action(Action.DISMISS_BEAT, lambda _attempt: None)
def dismiss(attempt: ActionAttempt, _expected: None) -> ActionMessage:
    """Dismiss a beat, unless its alarm has ended since the page was opened."""
    if dismiss_beat(attempt.name, **attempt.audit):
        return ActionMessage(_("Dismissed the beat's alarm."))
    text = _("Nothing was dismissed, because the beat is running or was dismissed already.")
    return ActionMessage(text)
