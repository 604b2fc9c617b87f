"""Render a dashboard page in the layout that all pages share, with settings for its JavaScript."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from django.conf import settings
from django.http import HttpRequest, HttpResponse
from django.utils.translation import get_language

from concord_dashboard.asgi import HAS_SOCKET, SOCKET_PATH
from coordination import conf
from coordination.base.admin.reasons import REASON_LENGTH_MAX, REASON_LENGTH_MIN
from coordination.health.api import read_health
from coordination.security.audit.actions import Action
from coordination.security.audit.permissions import VIEW_AUDIT_LOG, may_view
from coordination.translatable import Text

from .. import limits
from ..event_log import queries as event_queries
from ..event_log.freshness import read_freshness
from ..format import labels
from ..format.problems import health_json
from ..format.timestamps import now_ms
from ..package import PACKAGE, reverse_page
from .assets import asset_url
from .languages import script_translations
from .permissions import allowed_actions, may
from .rendering import render_template

Crumbs = Sequence[tuple[Text, str]]


def render_page(
    request: HttpRequest,
    template: str,
    *,
    title: Text,
    current: str,
    crumbs: Crumbs = (),
    data: Mapping[str, Any],
    **context: Any,
) -> HttpResponse:
    """Render a template with the context that `dashboard/page.html` needs.

    Args:
        current: The navigation entry to highlight.
        crumbs: The (text, URL) pairs of the parent pages, outermost first.
        data: The initial data of the page's script. It must be JSON-serializable.
        context: More template variables. `simulated=True` marks a page that shows no real data.
            `retries=True` makes a page that could not read its data load again once it can.
    """
    position = event_queries.feed_position()
    perms = allowed_actions(request.user)
    freshness = context.get("freshness") or read_freshness()
    health = context.get("health") or read_health()
    simulated = bool(context.get("simulated"))
    page_settings = {
        "socket": _socket_path(request),
        "freshness": freshness.to_json(),
        "health": health_json(health),
        "simulated": simulated,
    }
    frame_context = {
        "title": title,
        "current": current,
        "script": f"concord/js/pages/{template.removesuffix('.html')}.js",
        "crumbs": crumbs,
        "shell": _script_settings(position, perms) | page_settings,
        "freshness": freshness,
        "health": health,
        "simulated": simulated,
        "retries": False,
        "data": data,
        "node": conf.current().node,
        "may_act": any(may(request.user, each) for each in Action if each != Action.VIEW_PAYLOAD),
        "may_audit": may_view(request.user, VIEW_AUDIT_LOG),
        "reason_min": REASON_LENGTH_MIN,
        "reason_max": REASON_LENGTH_MAX,
        "demo": getattr(settings, "DEMO", False),
    }
    return render_template(request, template, frame_context | context)


def _socket_path(request: HttpRequest) -> str | None:
    """Return the path of the feed's WebSocket, or None if the page must poll."""
    if getattr(request, "scope", {}).get(HAS_SOCKET):
        return reverse_page("overview") + SOCKET_PATH
    is_runserver = request.META.get("SERVER_SOFTWARE", "").startswith("WSGIServer/")
    # A project may route this path to `dashboard.routing`, even in another process.
    return "/ws/feed" if PACKAGE == "dashboard" and not is_runserver else None


def _script_settings(
    position: event_queries.ObserverPosition, perms: Mapping[str, bool]
) -> dict[str, Any]:
    """Return the data that every page's script reads: feed position, labels, URLs and limits."""
    return {
        "seq": position.seq,
        "server_time": now_ms(),
        "i18n": script_translations(get_language() or settings.LANGUAGE_CODE),
        "labels": labels.for_scripts(),
        "icons": asset_url("concord/img/icons.svg"),
        "overview": reverse_page("overview"),
        "incidents": reverse_page("incidents"),
        "history": reverse_page("history"),
        "waits": reverse_page("waits"),
        "transactions": reverse_page("transactions"),
        "locks": reverse_page("locks"),
        "counters": reverse_page("counters"),
        "queues": reverse_page("queues"),
        "caches": reverse_page("caches"),
        "workers": reverse_page("workers"),
        "task-results": reverse_page("task-results"),
        "task-summary": reverse_page("task-summary"),
        "celery-tasks": reverse_page("celery-tasks"),
        "celery-summary": reverse_page("celery-summary"),
        "commit-summary": reverse_page("commit-summary"),
        "schedule": reverse_page("schedule"),
        "verdicts": reverse_page("verdicts"),
        "messages": reverse_page("message", "s", "m").removesuffix("s/m"),
        "dead_letters": reverse_page("dead-letters", "s", "q").removesuffix("s/q"),
        "queue_silent_ms": limits.QUEUE_SILENT_MS,
        "queue_busy_ms": limits.QUEUE_BUSY_MS,
        "backing_up_ms": limits.BACKING_UP_MS,
        "poll": reverse_page("poll"),
        "poll_ms": round(limits.BROWSER_POLL_S * 1000),
        "perms": perms,
        "in_doubt_ms": limits.IN_DOUBT_AFTER_MS,
        "counting_ms": limits.COUNTING_MS,
        "cache_silent_ms": limits.CACHE_SILENT_MS,
        "cache_idle_ms": limits.CACHE_IDLE_MS,
        "unflushed_ms": limits.UNFLUSHED_MS,
        "near_bound": limits.NEAR_BOUND,
        "recent_buckets": limits.RECENT_BUCKETS,
        "ending_ms": limits.ENDING_MS,
        "ending_share": limits.ENDING_SHARE,
        "page_rows": limits.PAGE_ROWS,
        "count_max": limits.COUNT_MAX,
    }
