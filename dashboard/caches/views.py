"""Views for the cache list, a cache's detail page and its actions."""

from __future__ import annotations

from typing import Any, Final

from django.http import Http404, HttpRequest, HttpResponse
from django.utils.translation import gettext as _
from django.views.decorators.http import require_safe

from coordination.caches import operations
from coordination.caches.backends.write_back import WriteBackCache
from coordination.caches.operations import KeyLocations
from coordination.caches.unwritten_keys import WriteProgress, write_progress
from coordination.exceptions import CoordinationError
from coordination.security.audit.actions import Action

from ..database import QueryTimeoutError
from ..event_log.failures import recent_failures
from ..event_log.freshness import read_freshness
from ..format.guarantee_descriptions import STALENESS
from ..format.links import cache_url
from ..format.timestamps import now_ms
from ..package import reverse_page
from ..verdicts.queries import get_verdict, list_violations
from ..web.actions import ActionPage, disabled_reason, named
from ..web.page import render_page
from ..web.permissions import viewer_required
from ..web.timeouts import render_timeout
from . import queries
from .list_views import CacheListItem
from .rows import CacheRow
from .unwritten_rows import read_unwritten

VIOLATION_LIMIT: Final = 3
"""Violations displayed on a cache's page. The verdict page lists all of them."""


@require_safe
@viewer_required
def cache_detail(request: HttpRequest, alias: str) -> HttpResponse:
    """Render a cache's page. The `key` parameter looks up a key in Redis and in each process."""
    now = now_ms()
    try:
        detail = queries.cache_detail(alias, now) if alias.isprintable() else None
    except QueryTimeoutError:
        return render_timeout(request, title=alias, current="caches")
    if detail is None:
        raise Http404(_("No cache named {name} was found.").format(name=alias))
    row, key = detail.row, request.GET.get("key", "")
    nodes, found = _nodes_context(row), _lookup_context(row, key) if key else {}
    part = found["lookup"].name if "lookup" in found else None
    return render_page(
        request,
        "cache.html",
        title=alias,
        current="caches",
        crumbs=[(_("Caches"), reverse_page("caches"))],
        data={"key": alias, "row": row.to_detail_json(), **detail.related.to_json()},
        row=row,
        item=CacheListItem.at(row, read_freshness()),
        verdict_state=get_verdict(STALENESS).state_at(now),
        violations=list_violations(STALENESS, gid=alias, limit=VIOLATION_LIMIT),
        key=key,
        **found,
        unwritten=read_unwritten(alias) if row.journal else None,
        failures=recent_failures("cache", row.name, part),
        disabled_reason=disabled_reason(request, Action.INVALIDATE_CACHE),
        flush_disabled_reason=disabled_reason(request, Action.FLUSH_CACHE),
        flush_url=cache_url(alias, route="cache-flush"),
        **nodes,
        nodes_disabled_reason=disabled_reason(
            request, Action.MIGRATE_CACHE_KEY, "" if nodes["nodes"] else _("No nodes are running")
        ),
        migrate_url=cache_url(alias, route="cache-migrate"),
        drain_url=cache_url(alias, route="cache-drain"),
        invalidate_url=cache_url(alias, route="cache-invalidate"),
    )


def _nodes_context(row: CacheRow) -> dict[str, Any]:
    """Return the template context with the nodes that can own keys in a write-migrate cache."""
    if row.policy != "write-migrate":
        return {"nodes": None}
    try:
        return {"nodes": operations.nodes(row.key)}
    except CoordinationError as error:
        return {"nodes": [], "nodes_error": str(error)}


def _lookup_context(row: CacheRow, key: str) -> dict[str, Any]:
    """Return the template context with a key's version in Redis and in each process, or an
    error.
    """
    try:
        lookup = operations.find(row.key, key)
        cache, progress = operations.get_cache(row.key), WriteProgress.NOT_PENDING
        if isinstance(cache, WriteBackCache):
            progress = write_progress(cache, cache.name_of(key))
    except CoordinationError as error:
        return {"error": str(error)}
    written_ms = None if lookup.stored is None else lookup.stored.version.at_us // 1_000
    return {
        "lookup": lookup,
        "tiers": _tier_rows(lookup, progress),
        "written_ms": written_ms,
        "progress": progress,
    }


def _tier_rows(lookup: KeyLocations, progress: WriteProgress) -> list[dict[str, Any]]:
    """Return the table rows that show which version of a looked-up key each cache tier holds.

    The first row is for Redis, followed by one for the local copy in each process that responded.
    """
    stored, rows = lookup.stored, []
    newest = None if stored is None else stored.version.number
    status = "absent" if stored is None else "newest"
    if progress is not WriteProgress.NOT_PENDING:
        status = progress.value
    rows.append(
        {
            "where": "Redis",
            "version": newest,
            "bound_us": 0,
            "status": status,
        }
    )
    for copy in lookup.copies:
        version = copy["version"]
        copy_status = status if version == newest else "older"
        rows.append(
            {
                "where": copy["process"],
                "version": version,
                "bound_us": copy.get("bound_us"),
                "status": "absent" if version is None else copy_status,
            }
        )
    return rows


ACTIONS: Final = ActionPage(named("cache", "alias"), lambda attempt: cache_url(attempt.name))
