"""Finds the transactions and operators' actions during an incident, to show on the dashboard."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final
from urllib.parse import urlencode

from django.db.models import Q

from coordination.transactions.observe.records import TransactionRecord

from ..database import QueryTimeoutError, query_timeout
from ..interventions.queries import latest_interventions
from ..interventions.rows import InterventionRow
from ..lists.conditions import time_at
from ..lists.times import iso_utc
from ..package import reverse_page
from ..transactions import queries as transaction_queries
from ..transactions.rows import TransactionDisplayRow
from .charts import RANGES_S
from .incidents import IncidentRow
from .markers import MARKERS_MAX

MINUTE_MS: Final = 60_000
CHART_MARGIN_MS: Final = 5 * MINUTE_MS
TRANSACTION_MARGIN_MS: Final = MINUTE_MS // 2
"""Transactions that began this long before an incident are listed with it too.

A problem is detected only some seconds after it affects the first transactions.
"""
TRANSACTION_ROWS: Final = 20


@dataclass(frozen=True, slots=True, kw_only=True)
class IncidentTransactions:
    """A sample of the transactions that began during an incident, with committed ones last."""

    rows: list[TransactionDisplayRow]
    list_url: str
    """The URL of the transaction list, filtered to the incident's period."""
    error: str = ""


def chart_period(incident: IncidentRow) -> tuple[int, int]:
    """Return the start and end of an incident's charts, in epoch milliseconds.

    Both are rounded to whole minutes, so that all viewers can share the cached chart data.
    """
    margin_ms = max(CHART_MARGIN_MS, incident.duration_ms // 4)
    to_ms = -(-(incident.started_ms + incident.duration_ms + margin_ms) // MINUTE_MS) * MINUTE_MS
    from_ms = (incident.started_ms - margin_ms) // MINUTE_MS * MINUTE_MS
    return max(from_ms, to_ms - RANGES_S["30d"] * 1000), to_ms


def read_transactions(incident: IncidentRow) -> IncidentTransactions:
    """Return the transactions that began during an incident, or just before it."""
    since_s = (incident.started_ms - TRANSACTION_MARGIN_MS) // 1000
    period, terms = (
        Q(begun_at__gte=time_at(ms=since_s * 1000)),
        [f"since:{iso_utc(since_s * 1000)}"],
    )
    if incident.ended_ms is not None:
        until_s = incident.ended_ms // 1000 + 1
        period &= Q(begun_at__lt=time_at(ms=until_s * 1000))
        terms.append(f"until:{iso_utc(until_s * 1000)}")
    url = f"{reverse_page('transactions')}?{urlencode({'q': ' '.join(terms)})}"
    try:
        with query_timeout() as using:
            records = TransactionRecord.objects.using(using).filter(period).order_by("begun_at")
            gids: list[str] = []
            for part in (records.exclude(outcome="committed"), records.filter(outcome="committed")):
                gids += part.values_list("gid", flat=True)[: TRANSACTION_ROWS - len(gids)]
            rows = transaction_queries.get_rows(gids)
    except QueryTimeoutError as timeout:
        return IncidentTransactions(rows=[], list_url=url, error=str(timeout))
    return IncidentTransactions(rows=[rows[gid] for gid in gids if gid in rows], list_url=url)


def read_interventions(from_ms: int, to_ms: int) -> tuple[InterventionRow, ...]:
    """Return the latest operator actions in a period, with the reasons given, newest first."""
    with query_timeout() as using:
        return latest_interventions(using, limit=MARKERS_MAX, period_ms=(from_ms, to_ms))
