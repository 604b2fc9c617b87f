"""Shows what the stores have lost, and lets an operator acknowledge it."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from django.http import HttpRequest, HttpResponse
from django.utils.translation import gettext as _
from django.views.decorators.http import require_safe

from coordination.base.admin.operator_actions import ActionAttempt, ActionMessage, operator_action
from coordination.health.abandoned.history import MOVE_ID_PREFIX
from coordination.health.losses import acknowledge_loss, read_losses, read_moves
from coordination.health.object_names import name_in
from coordination.health.rules.loss_problems import KINDS, lost_text
from coordination.security.audit.actions import Action

from ..format.links import object_url
from ..package import reverse_page
from ..web.actions import ActionPage, disabled_reason, named
from ..web.page import render_page
from ..web.permissions import viewer_required

REPORT_ROWS: Final = 50


@require_safe
@viewer_required
def loss_list(request: HttpRequest) -> HttpResponse:
    """Render the unacknowledged losses of all stores."""
    return render_page(
        request,
        "losses.html",
        title=_("Lost data"),
        current="incidents",
        crumbs=[(_("Incidents"), reverse_page("incidents"))],
        data={},
        incident=None,
        **loss_context(request),
    )


def loss_context(request: HttpRequest, incident: int | None = None) -> dict[str, Any]:
    """Return what `_losses.html` shows: the unacknowledged losses, or the loss of one incident."""
    moves = read_moves(fresh=False) if incident is None else []
    return {
        "losses": [
            (loss, [_report_row(each) for each in reversed(loss.reports[-REPORT_ROWS:])])
            for loss in (*moves, *read_losses(incident=incident))
        ],
        "disabled_reason": disabled_reason(request, Action.ACKNOWLEDGE_LOSS),
    }


def _report_row(report: Mapping[str, Any]) -> dict[str, Any]:
    return {
        **report,
        "text": KINDS.get(report["kind"], report["kind"]),
        "lost": str(lost_text(report["lost"])),
        "links": [(name_in(*each), object_url(*each)) for each in report["names"]],
    }


@ActionPage(named("store"), lambda _attempt: reverse_page("losses")).view
@operator_action(Action.ACKNOWLEDGE_LOSS, lambda attempt: attempt.form.get("seen", ""))
def acknowledge(attempt: ActionAttempt, seen: str) -> ActionMessage:
    """Acknowledge the findings that the page displayed. Newer findings stay open."""
    if acknowledge_loss(attempt.name, seen, **attempt.audit):
        is_move = seen.startswith(MOVE_ID_PREFIX)
        return ActionMessage(
            _("Acknowledged the move.") if is_move else _("Acknowledged the loss.")
        )
    text = _("Nothing was acknowledged, because the loss changed after the page was opened.")
    return ActionMessage(text)
