"""The list of task results, their summary, the pages of a task and a group, and the schedule."""

from __future__ import annotations

from contextlib import nullcontext
from dataclasses import asdict
from typing import Any

from django.db import DatabaseError
from django.http import Http404, HttpRequest, HttpResponse
from django.utils.translation import gettext as _
from django.views.decorators.http import require_http_methods, require_safe

from coordination.connections.django_db.deadlines import statement_deadline
from coordination.django_tasks.configured_backends import TaskBackends, task_backends
from coordination.django_tasks.operator.states import STATE_LABELS
from coordination.django_tasks.operator.task_groups import GroupAddress, read_group
from coordination.exceptions import CoordinationError
from coordination.security.audit.actions import Action

from ..database import QueryTimeoutError, records_alias
from ..format.links import message_url, queue_url
from ..format.timestamps import epoch_ms, now_ms
from ..limits import BODY_CHARS
from ..lists.filters import FilterError
from ..lists.shared_rows import discard_shared_rows
from ..package import reverse_page
from ..queues.detail_queries import message_rows
from ..web.actions import disabled_reason
from ..web.page import render_page
from ..web.permissions import viewer_required
from .action_views import denied_actions
from .details import TaskResultDetail, find_task_result
from .groups import GROUP_BADGES, failed_parts, to_live, topic_key
from .live import TaskPageStage
from .result_list import list_page, listed_database
from .rows import EXPIRED_BADGE, SKIPPED_BADGE, STOPPING_BADGE, badge
from .schedules import read_schedules
from .summaries import summary_context


@require_http_methods(["GET", "HEAD", "POST"])
@viewer_required
def task_result_list(request: HttpRequest) -> HttpResponse:
    """Render the list of task results, or explain how to set up the backend."""
    backends = task_backends()
    if not backends.usable:
        return _render_unavailable(request, backends)
    try:
        database = listed_database(request, backends)
        elsewhere = [each.alias for each in backends.usable if each.database != database]
        discard_shared_rows()
        # The list's own query timeout covers only the database of the observer's records.
        with nullcontext() if database == records_alias() else statement_deadline(database):
            return list_page(database, is_export="format" in request.GET).render(
                request,
                backends=backends,
                elsewhere=elsewhere,
                search_notices=(),
                data=_script_data(),
                denied=denied_actions(request),
            )
    except DatabaseError:
        return _render_unavailable(request, backends)


@require_safe
@viewer_required
def task_result_detail(request: HttpRequest, result_id: str) -> HttpResponse:
    """Render a task's progress, policy, attempts, values and errors."""
    backends = task_backends()
    try:
        result = find_task_result(backends, result_id)
    except DatabaseError:
        return _render_unavailable(request, backends)
    if result is None:
        raise Http404(
            _("No result of task {id} was found. It may have been pruned.").format(id=result_id)
        )
    return render_page(
        request,
        "task-result.html",
        title=result.row.task,
        current="task-results",
        crumbs=[(_("Task results"), reverse_page("task-results"))],
        data=_detail_data(result),
        denied=denied_actions(request),
        result=result,
        row=result.row,
        links=_queue_links(backends, result),
        chars_max=BODY_CHARS,
    )


@require_safe
@viewer_required
def task_group(request: HttpRequest, database: str, group_id: str) -> HttpResponse:
    """Render a group's progress, failed parts and final step."""
    backends = task_backends()
    if not backends.usable:
        return _render_unavailable(request, backends)
    try:
        group = read_group(GroupAddress(database, group_id))
        parts = [] if group is None else failed_parts(group)
    except DatabaseError:
        return _render_unavailable(request, backends)
    if group is None:
        raise Http404(
            _("No task group {id} was found. It may have been pruned.").format(id=group_id)
        )
    live = to_live(group)
    data = {
        "snapshot": group.finished_at is not None,
        "key": topic_key(group.address),
        "stage": live.row.to_detail_json(),
    }
    return render_page(
        request,
        "task-group.html",
        title=_("Task group"),
        current="task-results",
        crumbs=[(_("Task results"), reverse_page("task-results"))],
        data=data | live.related.to_json(),
        group=group,
        badge=GROUP_BADGES[live.row.state],
        failed_parts=parts,
        created_ms=epoch_ms(group.created_at),
        finished_ms=epoch_ms(group.finished_at),
    )


@require_safe
@viewer_required
def task_summary(request: HttpRequest) -> HttpResponse:
    """Render the runs, failures and durations of each task name."""
    backends = task_backends()
    if not backends.usable:
        return _render_unavailable(request, backends)
    try:
        context = summary_context(request.GET, backends)
    except FilterError as error:
        context = {"error": str(error)}
    except DatabaseError, QueryTimeoutError:
        return _render_unavailable(request, backends)
    return render_page(
        request,
        "task-summary.html",
        title=_("Task summary"),
        current="task-summary",
        data={"snapshot": True},
        read_ms=now_ms(),
        state_terms={state: f"status:{state}" for state in ("failed", "retrying", "running")},
        **context,
    )


@require_safe
@viewer_required
def schedule(request: HttpRequest) -> HttpResponse:
    """Render the periodic tasks with their last and next runs."""
    backends = task_backends()
    if not backends.usable:
        return _render_unavailable(request, backends)
    try:
        document = read_schedules()
    except CoordinationError, DatabaseError:
        return _render_unavailable(request, backends)
    denied = {
        "run": disabled_reason(request, Action.RUN_SCHEDULE),
        "pause": disabled_reason(request, Action.PAUSE_SCHEDULE),
    }
    data = _script_data() | document | {"denied": denied}
    rows = [(row, data["badges"].get(row["last_state"])) for row in document["schedules"]]
    return render_page(
        request,
        "schedule.html",
        title=_("Schedule"),
        current="schedule",
        data=data,
        rows=rows,
        names=[row["name"] for row in document["schedules"]],
    )


def _detail_data(result: TaskResultDetail) -> dict[str, Any]:
    row = result.row
    stage = TaskPageStage(state=row.state, attempts=row.attempts, is_stopping=row.is_stopping)
    return {
        "snapshot": row.status not in ("ready", "running"),
        "id": row.id,
        "stage": stage.to_detail_json(),
        "progress": result.progress and asdict(result.progress),
    }


def _script_data() -> dict[str, Any]:
    badges = {state: badge(state) for state in STATE_LABELS}
    badges |= {"expired": EXPIRED_BADGE, "skipped": SKIPPED_BADGE, "stopping": STOPPING_BADGE}
    return {
        "badges": badges,
        "tasks_url": reverse_page("task-results"),
    }


def _queue_links(backends: TaskBackends, result: TaskResultDetail) -> dict[str, str]:
    """Return the URLs of the task's queue and message, if the observer has recorded them."""
    backend = backends.named(result.backend)
    if backend is None or not (rows := message_rows(backend.store, result.message_id)):
        return {}
    return {
        "queue": queue_url(backend.store, rows[0].source or rows[0].queue),
        "message": message_url(backend.store, result.message_id),
    }


def _render_unavailable(request: HttpRequest, backends: TaskBackends) -> HttpResponse:
    """Explain why there are no results: a missing package or backend, or a failed query."""
    response = render_page(
        request,
        "task-results-unavailable.html",
        title=_("Task results"),
        current="task-results",
        data={"snapshot": True},
        backends=backends,
    )
    if backends.usable:
        response.status_code = 503
    return response
