"""The page that shows which lock holders each waiter is blocked by (the wait-for graph).

It also shows the graph's cycles and recent deadlocks.
"""

from __future__ import annotations

from django.http import HttpRequest, HttpResponse
from django.utils.translation import gettext as _
from django.utils.translation import ngettext
from django.views.decorators.http import require_safe

from ..database import QueryTimeoutError
from ..event_log.freshness import read_freshness
from ..format.humanize import number
from ..format.timestamps import epoch_ms
from ..web.page import render_page
from ..web.permissions import viewer_required
from .queries import WaitGraphData, deadlocked_blocks, read_wait_graph, waits_json

_EMPTY_GRAPH = WaitGraphData(
    edges=(), cycles=(), behind=frozenset(), total=0, locks=0, deadlocks=()
)


@require_safe
@viewer_required
def wait_graph(request: HttpRequest) -> HttpResponse:
    """Render the page of the wait-for graph, which shows which lock owners block each other."""
    error = ""
    blocks = []
    try:
        graph = read_wait_graph()
        blocks = deadlocked_blocks()
    except QueryTimeoutError as timeout:
        graph, error = _EMPTY_GRAPH, str(timeout)
    freshness = read_freshness()
    waits = waits_json(graph)
    has_sessions = bool(waits["sessions"])
    sentence = summarize(graph, has_sessions=has_sessions)
    now = freshness.as_of_ms
    return render_page(
        request,
        "waits.html",
        title=_("Wait-for"),
        current="waits",
        data={"waits": waits, "failed": bool(error)},
        freshness=freshness,
        graph=graph,
        edges=[(edge, now - (epoch_ms(edge.since) or now)) for edge in graph.edges],
        deadlocked_blocks=blocks,
        error=error,
        sentence=_("The current state is unknown.") if error else sentence,
        has_waits=has_sessions or graph.total > 0,
    )


def summarize(graph: WaitGraphData, *, has_sessions: bool = False) -> str:
    """Summarize the wait-for graph. Mirrored in `pages/waits.js`."""
    if has_sessions and not graph.cycles:
        return _("Statements are waiting for a lock in a database.")
    if not graph.total:
        return _("No owner is waiting for a lock.")
    if not graph.cycles:
        locks = ngettext("{count} lock", "{count} locks", graph.locks)
        return ngettext(
            "{count} wait on {locks}; no cycle.", "{count} waits on {locks}; no cycle.", graph.total
        ).format(count=number(graph.total), locks=locks.format(count=number(graph.locks)))
    count, more = len(graph.cycles[0].edges), len(graph.cycles) - 1
    if count == 1:
        lead = _("Deadlock: an owner is waiting for itself.")
    else:
        lead = _("Deadlock: {count} owners are waiting for each other.").format(count=count)
    others = ngettext("There is {count} more cycle.", "There are {count} more cycles.", more)
    return f"{lead} {others.format(count=more)}" if more else lead
