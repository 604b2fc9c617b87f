"""The views of the history charts and of one incident."""

from __future__ import annotations

from contextlib import suppress

from django.http import Http404, HttpRequest, HttpResponse, JsonResponse
from django.utils.translation import gettext as _
from django.views.decorators.http import require_safe

from coordination.health.rules.celery_problems import AWAITED_STATES, filter_text
from coordination.health.types import Cause

from ..celery_tasks.action_views import denied_actions
from ..database import QueryTimeoutError
from ..format.links import object_url
from ..format.problems import problem_link
from ..format.timestamps import now_ms
from ..format.topic_names import is_topic_name
from ..package import reverse_page
from ..web.page import render_page
from ..web.permissions import viewer_required
from .charts import CHARTS
from .incident_context import chart_period, read_interventions, read_transactions
from .incidents import get_incident
from .losses import loss_context


@require_safe
@viewer_required
def history(request: HttpRequest) -> HttpResponse:
    """Render the history charts for each kind of object in use, such as locks and queues."""
    return render_page(request, "history.html", title=_("History"), current="history", data={})


@require_safe
@viewer_required
def charts(request: HttpRequest) -> JsonResponse:
    """Return the first data of a `history:` topic, or no rows. The live feed reports any error."""
    topic, document = request.GET.get("topic", ""), None
    if is_topic_name(topic):
        with suppress(QueryTimeoutError):
            document = CHARTS.read(topic.removeprefix("history:"), now_ms())
    return JsonResponse({"rows": [] if document is None else [document.to_json()]})


@require_safe
@viewer_required
def incident_detail(request: HttpRequest, incident_id: int) -> HttpResponse:
    """Render an incident's page, with its period's charts, operator actions and transactions."""
    incident = get_incident(incident_id)
    if incident is None:
        raise Http404(_("There is no incident {id}. Old ones are deleted.").format(id=incident_id))
    from_ms, to_ms = chart_period(incident)
    problem, is_loss = incident.problem, incident.cause == Cause.DATA_LOST
    affected = problem.affected if problem else ()
    awaited = AWAITED_STATES.get(problem.cause) if problem and not incident.ended_ms else None
    return render_page(
        request,
        "incident.html",
        title=_("Incident {id}").format(id=incident.id),
        current="incidents",
        crumbs=[(_("Incidents"), reverse_page("incidents"))],
        data={
            "range": {"from": from_ms, "to": to_ms},
            "is_open": incident.ended_ms is None,
            "command": problem.command if problem else "",
            "celery_filter": awaited and filter_text(state=awaited, queue_name=incident.subject),
        },
        incident=incident,
        celery_denied=awaited and denied_actions(request),
        problem=problem,
        link=problem and problem_link(problem),
        affected=[(each.name, object_url(each.kind, each.key)) for each in affected],
        interventions=read_interventions(from_ms, to_ms),
        transactions=read_transactions(incident),
        **(loss_context(request, incident.id) if is_loss else {"losses": ()}),
    )
