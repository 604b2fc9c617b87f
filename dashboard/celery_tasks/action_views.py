"""The views that confirm and perform *Send again* and *Discard*."""

from __future__ import annotations

from functools import cache, partial

from django.http import HttpRequest
from django.utils.translation import gettext as _

from coordination.base.admin.operator_actions import ActionAttempt
from coordination.base.admin.task_actions import TaskSelection, audit_name, posted_task_ids
from coordination.celery_outbox.operator import actions
from coordination.celery_outbox.operator.interventions import AUDIT_OBJECT
from coordination.celery_outbox.operator.listing import eligible_rows, to_selection
from coordination.celery_outbox.operator.message_filter import describe_omissions
from coordination.celery_outbox.row_changes import messages
from coordination.security.audit.actions import Action

from ..lists.filters import parse_filter
from ..package import reverse_page
from ..task_results.confirmations import TaskDialogs
from ..web.actions import ActionPage, disabled_reason
from .filter_terms import GRAMMAR, to_message_filter
from .table import read_each


def denied_actions(request: HttpRequest) -> dict[str, str]:
    """Return why the user may not resend or discard tasks, or an empty string for each."""
    return {
        "resend": disabled_reason(request, Action.RESEND_CELERY_TASK),
        "discard": disabled_reason(request, Action.DISCARD_CELERY_TASK),
    }


def _target(request: HttpRequest) -> tuple[str, str]:
    ids = request.POST.get("ids", "").split()
    return AUDIT_OBJECT, audit_name(ids) if ids else ""


def _return_url(attempt: ActionAttempt) -> str:
    url = attempt.form.get("next", "")
    task_list = reverse_page("celery-tasks")
    return url if url.startswith((task_list, reverse_page("incidents"))) else task_list


def _select(attempt: ActionAttempt, states: tuple[str, ...]) -> TaskSelection:
    if "matching" in attempt.form:
        row_filter = parse_filter(attempt.form["matching"], GRAMMAR)
        chosen = cache(partial(to_message_filter, row_filter))
        results = read_each(lambda using: chosen(using).eligible_rows(states))
        omissions = describe_omissions([*map(chosen, results.found)])
    else:
        ids = posted_task_ids(attempt)
        results = read_each(lambda using: eligible_rows(messages(using).filter(pk__in=ids), states))
        omissions = ""
    if results.errors:
        message = _("These databases cannot be read, so their tasks are left out: {aliases}.")
        omissions += " " + message.format(aliases=", ".join(results.errors))
    found = (row for rows in results.found.values() for row in rows)
    return to_selection(found, omissions=omissions.strip())


_PAGE = ActionPage(_target, _return_url)
_DIALOGS = TaskDialogs(page=_PAGE, changes=actions.CHANGES, select=_select)
resend = _PAGE.view(actions.send_again)
discard = _PAGE.view(actions.discard)
confirm_resend = _DIALOGS.view(actions.send_again, "celery-resend", is_retry=True)
confirm_discard = _DIALOGS.view(actions.discard, "celery-discard")
