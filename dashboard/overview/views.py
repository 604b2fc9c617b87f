"""The Django view that renders the dashboard's overview page."""

from __future__ import annotations

from django.http import HttpRequest, HttpResponse
from django.utils.translation import gettext as _
from django.views.decorators.http import require_safe

from ..event_log import queries as event_queries
from ..event_log.freshness import read_freshness
from ..format.labels import HEALTH_STATES, VERDICTS
from ..format.problems import headline, problem_link, shown_status
from ..limits import FEED_LINES
from ..web.page import render_page
from ..web.permissions import viewer_required
from .queries import read_overview
from .work_queries import read_fresh_work


@require_safe
@viewer_required
def overview(request: HttpRequest) -> HttpResponse:
    """Render the overview page."""
    freshness = read_freshness()
    data = read_overview(freshness.as_of_ms)
    health = data.health
    events = [event.brief().to_json() for event in event_queries.latest_events(FEED_LINES)]
    return render_page(
        request,
        "overview.html",
        title=_("Overview"),
        current="overview",
        data={"overview": data.to_json(), "events": events} | read_fresh_work(),
        overview=data,
        freshness=freshness,
        health=health,
        headline=headline(health),
        hue=HEALTH_STATES[shown_status(health)][2],
        problems=[
            *(
                (each, *HEALTH_STATES[each.status][1:], problem_link(each))
                for each in health.problems
            ),
            *((each, "info", "idle", problem_link(each)) for each in health.notices),
        ],
        tiles=[
            (row, state, VERDICTS[state][1])
            for row in data.verdicts
            if row.name not in data.unused_verdicts
            for state in [row.state_at(data.at_ms, is_data_stale=freshness.is_stale)]
        ],
    )
