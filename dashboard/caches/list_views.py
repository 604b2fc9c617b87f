"""Views for the list of caches and the list of hash rings."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from django.http import HttpRequest, HttpResponse
from django.utils.translation import gettext_lazy as _
from django.views.decorators.http import require_safe

from ..database import QueryTimeoutError
from ..event_log.freshness import Freshness, read_freshness
from ..format.links import cache_url
from ..lists.sorting import SortColumn
from ..web.page import render_page
from ..web.permissions import viewer_required
from ..web.rendering import template_name
from ..web.timeouts import render_timeout
from . import queries, ring_queries
from .memory_tables import MemoryTable
from .ring_queries import RingRow
from .rows import CacheRow, CacheState


@dataclass(frozen=True, slots=True, kw_only=True)
class CacheListItem:
    """A cache's row in the list, with its state and recent figures. None means unknown."""

    row: CacheRow
    state: CacheState
    reads_per_s: float | None
    hit_share: float | None
    stale_us: int | None
    unflushed: int | None

    @classmethod
    def at(cls, row: CacheRow, freshness: Freshness) -> CacheListItem:
        """Build the list item. Its figures are unknown while the observer's data is stale."""
        state = row.state_at(freshness.as_of_ms)
        is_known = not freshness.is_stale and state is not CacheState.UNKNOWN
        was_read = any(each.hits for each in row.buckets)
        return cls(
            row=row,
            state=state,
            reads_per_s=row.reads_per_s if is_known else None,
            hit_share=row.hit_share if is_known else None,
            stale_us=row.stale_us if is_known and was_read else None,
            unflushed=row.journal["journal"] if is_known and row.journal else None,
        )

    @property
    def derived(self) -> dict[str, object]:
        """The values that `derive()` in `pages/caches.js` computes for a live row."""
        return {
            "url": cache_url(self.row.key),
            "reads_per_s": self.reads_per_s,
            "hit_share": self.hit_share,
            "stale_us": self.stale_us,
            "unflushed": self.unflushed,
        }


_CACHES: Final[MemoryTable[CacheListItem]] = MemoryTable(
    route="caches",
    values={
        "name": lambda item: item.row.key,
        "state": lambda item: item.state.value,
        "policy": lambda item: item.row.policy,
        "reads_per_s": lambda item: item.reads_per_s,
        "local_hit_rate": lambda item: item.hit_share,
        "observed_staleness_us": lambda item: item.stale_us,
        "max_staleness_ms": lambda item: item.row.max_staleness_ms,
        "unflushed_writes": lambda item: item.unflushed,
        "local_copies": lambda item: item.row.copies,
        "processes": lambda item: len(item.row.processes),
    },
    sorts=(
        SortColumn(key="name", label=_("Cache"), by="name", css="cut"),
        SortColumn(key="state", label=_("State"), by="state"),
        SortColumn(key="policy", label=_("Policy"), by="policy"),
        *(
            SortColumn(key=key, label=label, by=by, descending=True, css="r")
            for key, label, by in (
                ("reads", _("Reads/s"), "reads_per_s"),
                ("hit_rate", _("Local hit rate"), "local_hit_rate"),
                ("staleness", _("Observed staleness"), "observed_staleness_us"),
                ("unflushed", _("Unflushed writes"), "unflushed_writes"),
            )
        ),
    ),
)
_RINGS: Final[MemoryTable[RingRow]] = MemoryTable(
    route="rings",
    values={
        "name": lambda row: row.name,
        "kind": lambda row: "cache" if row.is_cache else "membership",
        "store": lambda row: row.store or None,
        "members": lambda row: None if row.error else len(row.members),
        "shares": lambda row: {each.name: each.share for each in row.members},
        "error": lambda row: row.error,
    },
    sorts=(
        SortColumn(key="name", label=_("Ring"), by="name"),
        SortColumn(key="kind", label=_("Kind"), by="kind"),
        SortColumn(key="store", label=_("Store"), by="store"),
        SortColumn(key="members", label=_("Members"), by="members", descending=True, css="r"),
    ),
)


@require_safe
@viewer_required
def cache_list(request: HttpRequest) -> HttpResponse:
    """Render or export the list of caches."""
    freshness = read_freshness()
    try:
        rows = queries.all_caches(freshness.as_of_ms)
    except QueryTimeoutError:
        return render_timeout(request, title=_("Caches"), current="caches")
    table = _CACHES.arrange(request, [CacheListItem.at(row, freshness) for row in rows])
    return _CACHES.export(request, table["rows"]) or render_page(
        request,
        "caches.html",
        title=_("Caches"),
        current="caches",
        data={"rows": [row.to_json() for row in rows], "sort": table["sort"]},
        columns_template=template_name("columns/caches.html"),
        **table,
    )


@require_safe
@viewer_required
def ring_list(request: HttpRequest) -> HttpResponse:
    """Render or export the list of hash rings."""
    listing = ring_queries.RINGS.read()
    table = _RINGS.arrange(request, listing.rows)
    return _RINGS.export(request, table["rows"]) or render_page(
        request,
        "rings.html",
        title=_("Rings"),
        current="rings",
        data={"snapshot": True},
        listing=listing,
        **table,
    )
