"""Creates a subscription from a topic's name, with the shared views that it needs."""

from __future__ import annotations

from ..lists.filters import parse_filter
from .changed_rows import ChangedRows
from .detail_views import EventDrivenDetailView, PolledDetailView, TransactionDetailView
from .list_counts import count_query, counted_filter
from .list_views import EventDrivenListView, PolledListView
from .polled_stats import DOCUMENT_QUERIES, OverviewStats, PolledValue, document_view
from .recent_events import RecentEvents
from .sources import EVENT_DRIVEN_QUERIES, GRAMMARS, LIST_EVENTS, LIST_QUERIES, POLLED_QUERIES
from .topics import (
    DetailTopic,
    DocumentTopic,
    FeedTopic,
    ListTopic,
    OverviewTopic,
    TransactionTopic,
)
from .view_registry import ViewRegistry


def open_topic(name: str, filter_text: str, registry: ViewRegistry) -> FeedTopic:
    """Return a subscription without waiting for its data. The caller must release its `views`.

    Raises:
        FilterError: The filter of a list is invalid.
        TooManyViewsError: The process already serves too many filters or objects.
    """
    if name == "overview":
        return OverviewTopic(registry.acquire(OverviewStats()), registry.acquire(RecentEvents()))
    if name in DOCUMENT_QUERIES:
        return DocumentTopic(name, registry.acquire(document_view(name)))
    is_list = name in GRAMMARS
    topic = _open_list(name, filter_text, registry) if is_list else _open_detail(name, registry)
    if follows := topic.views[0].follows:
        topic.views.append(registry.acquire(ChangedRows(follows, registry)))
    return topic


def _open_list(name: str, filter_text: str, registry: ViewRegistry) -> FeedTopic:
    row_filter = parse_filter(filter_text, GRAMMARS[name])
    view: EventDrivenListView | PolledListView
    if name in LIST_EVENTS:
        view = EventDrivenListView(name, row_filter, LIST_QUERIES[name], LIST_EVENTS[name])
    else:
        view = PolledListView(name, row_filter, LIST_QUERIES[name])
    counted = counted_filter(name, row_filter)
    counts = PolledValue(f"{name}-counts", count_query(name, counted), key=str(counted))
    return ListTopic(name, registry.acquire(view), registry.acquire(counts))


def _open_detail(name: str, registry: ViewRegistry) -> FeedTopic:
    kind, _, key = name.partition(":")
    if kind == "transaction":
        return TransactionTopic(name, registry.acquire(TransactionDetailView(key)))
    view: EventDrivenDetailView | PolledDetailView
    if kind in POLLED_QUERIES:
        view = PolledDetailView(kind, key, POLLED_QUERIES[kind])
    else:
        view = EventDrivenDetailView(kind, key, *EVENT_DRIVEN_QUERIES[kind])
    return DetailTopic(name, registry.acquire(view))
