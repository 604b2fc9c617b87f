"""The list of Celery tasks, their summary, and the page of one task."""

from __future__ import annotations

from django.http import Http404, HttpRequest, HttpResponse
from django.utils.translation import gettext as _
from django.views.decorators.http import require_http_methods, require_safe

from coordination import conf
from coordination.base.admin.history_pages import HistoryCursor
from coordination.base.admin.outage_page import OtherDatabaseUnreadable
from coordination.celery_outbox.core.states import REPAIRABLE, WITH_ERROR
from coordination.celery_outbox.operator.arguments import read_arguments, undecoded_type
from coordination.celery_outbox.operator.explanations import SECRETS_DELETED

from ..format.timestamps import now_ms
from ..limits import BODY_CHARS
from ..lists.filters import FilterError
from ..lists.shared_rows import discard_shared_rows
from ..package import reverse_page
from ..task_results.details import format_value
from ..web.page import render_page
from ..web.permissions import viewer_required
from .action_views import denied_actions
from .details import find_celery_task
from .filter_terms import STATES
from .message_list import list_page
from .rows import badge
from .summaries import summary_context


@require_http_methods(["GET", "HEAD", "POST"])
@viewer_required
def celery_task_list(request: HttpRequest) -> HttpResponse:
    """Render the list of messages."""
    discard_shared_rows()
    return list_page(is_export="format" in request.GET).render(
        request,
        data={
            "badges": {state: badge(state) for state in STATES},
            "tasks_url": reverse_page("celery-tasks"),
        },
        denied=denied_actions(request),
        has_setting=bool(conf.current().celery_outbox),
        unreadable=(),
        search_notices=(),
    )


@require_safe
@viewer_required
def celery_task_detail(request: HttpRequest, task_id: str) -> HttpResponse:
    """Render a task's messages, errors and arguments."""
    cursor = HistoryCursor.requested(request, "runs")
    task = find_celery_task(task_id, cursor)
    if not task.rows:
        text = _("No result of task {id} was found. It may have been pruned.").format(id=task_id)
        if task.unreadable:
            raise OtherDatabaseUnreadable(f"These databases cannot be read: {task.unreadable}.")
        raise Http404(text)
    stored = task.with_payload()
    without_secrets = None if stored else task.without_secrets()
    shown = stored or without_secrets
    arguments = shown and read_arguments(shown)
    failures = task.failures()
    return render_page(
        request,
        "celery-task.html",
        title=task.rows[0].task,
        current="celery-tasks",
        crumbs=[(_("Celery tasks"), reverse_page("celery-tasks"))],
        data={"id": task_id, "stage": task.to_detail_json()},
        denied=denied_actions(request),
        task=task,
        row=task.rows[0],
        # A refused request is recorded under the id of the message.
        audit_names=[task_id, *(row.id for row in task.rows)],
        unreadable=task.unreadable,
        args=arguments and format_value(arguments.args),
        kwargs=arguments and format_value(arguments.kwargs),
        has_payload=stored is not None,
        resend_obstacle=SECRETS_DELETED
        if without_secrets and without_secrets.state in REPAIRABLE
        else "",
        undecoded_type=stored and undecoded_type(stored),
        failures=failures,
        error=failures[0].error
        if failures and cursor is None and task.rows[0].state in WITH_ERROR
        else task.rows[0].error,
        chars_max=BODY_CHARS,
    )


@require_safe
@viewer_required
def celery_summary(request: HttpRequest) -> HttpResponse:
    """Render the runs, failures and durations of each task name."""
    try:
        context = summary_context(request.GET)
    except FilterError as error:
        context = {"error": str(error)}
    return render_page(
        request,
        "celery-summary.html",
        title=_("Celery summary"),
        current="celery-summary",
        data={"snapshot": True},
        read_ms=now_ms(),
        state_terms={state: f"state:{state}" for state in ("failed", "running")}
        | {"retrying": "state:retried"},
        **context,
    )
