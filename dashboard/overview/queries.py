"""Queries for the overview page: incidents, verdicts, rates, operator actions and app panels."""

from __future__ import annotations

from dataclasses import asdict, dataclass
from typing import Any, Final

import django.db

from concord_dashboard import panels
from concord_dashboard.panels import Panel, PanelSource
from coordination.health.api import read_health
from coordination.health.types import Health

from ..database import is_table_unreadable, query_timeout
from ..event_log.changes import until_changed
from ..format.timestamps import epoch_ms, now_ms
from ..history.incidents import IncidentRow, recent_incidents
from ..interventions.queries import latest_interventions
from ..interventions.rows import InterventionRow
from ..limits import INCIDENT_ROWS, INTERVENTION_ROWS, SIDE_READ_S, SLOW_REREAD_MS
from ..verdicts.queries import VerdictRow, all_verdicts
from .background_reads import BackgroundReads
from .figures import FigureGroup, read_figures
from .last_readings import FigureReading, LastReadings
from .navigation import count_records
from .transaction_rates import InDoubtSummary, RateBucket, read_rates
from .unused_pages import has_only_blocks, task_queue_prefixes, unused_verdicts

_PANELS: Final = BackgroundReads[Panel](SIDE_READ_S)
_TOTALS: Final = LastReadings[dict[str, Any]]()


@dataclass(frozen=True, slots=True, kw_only=True)
class OverviewData:
    """All data of the overview page except the event list, as read at `at_ms`."""

    at_ms: int
    health: Health
    incidents: tuple[IncidentRow, ...]
    verdicts: tuple[VerdictRow, ...]
    unused_verdicts: tuple[str, ...]
    broken: int
    has_transactions: bool
    has_only_blocks: bool
    """Whether all transactions are `atomic()` blocks, for which the protocol is left out."""
    has_message_queues: bool
    task_queue_prefixes: tuple[str, ...]
    doubt: InDoubtSummary
    doubt_last_read_ms: int | None
    """When `doubt` was read, if it is outdated."""
    rates: tuple[RateBucket, ...]
    figures: tuple[FigureGroup, ...]
    interventions: tuple[InterventionRow, ...]
    panels: tuple[Panel, ...]

    def to_json(self) -> dict[str, Any]:
        """Return this object as JSON-serializable data.

        The overall health status is left out, because the dashboard's live feed already sends it to
        the browser in its heartbeat messages.
        """
        return {
            "at": self.at_ms,
            "incidents": [_incident_json(row) for row in self.incidents],
            "verdicts": [verdict.to_json() for verdict in self.verdicts],
            "broken": self.broken,
            "has_transactions": self.has_transactions,
            "has_only_blocks": self.has_only_blocks,
            "has_message_queues": self.has_message_queues,
            "task_queue_prefixes": self.task_queue_prefixes,
            "unused_verdicts": self.unused_verdicts,
            "doubt": asdict(self.doubt),
            "doubt_last_read_ms": self.doubt_last_read_ms,
            "rates": [rate.to_json() for rate in self.rates],
            "figures": [asdict(group) for group in self.figures],
            "interventions": [row.to_summary_json() for row in self.interventions],
            "panels": [panel.to_json() for panel in self.panels],
        }


def read_overview(as_of_ms: int) -> OverviewData:
    """Read the overview page's data.

    `as_of_ms` is the time up to which the observer's records are complete.

    Raises:
        QueryTimeoutError: A query took too long.
    """
    # These can wait for other servers, so they come before the values that age.
    health, app_panels, figures = read_health(), _read_panels(), read_figures(as_of_ms)
    reading = _TOTALS.read("totals", lambda: count_records(as_of_ms))
    totals = reading.value or count_records(as_of_ms)  # the page cannot be built without any
    with query_timeout() as using:
        verdicts = all_verdicts()
        return OverviewData(
            at_ms=now_ms(),
            health=health,
            incidents=_past_incidents(),
            verdicts=verdicts,
            unused_verdicts=unused_verdicts(verdicts, totals),
            broken=max(totals["broken"], sum(each.violations for each in verdicts)),
            has_transactions=totals["total_transactions"] > 0,
            has_only_blocks=has_only_blocks(),
            has_message_queues=totals["message_queues"] > 0,
            task_queue_prefixes=task_queue_prefixes(),
            doubt=InDoubtSummary(count=totals["doubt"], oldest_ms=epoch_ms(totals["doubt_since"])),
            doubt_last_read_ms=reading.last_read_ms,
            rates=read_rates(using, as_of_ms),
            figures=figures,
            interventions=_interventions(using),
            panels=app_panels,
        )


def _read_panels() -> tuple[Panel, ...]:
    """Return the overview panels that apps have registered."""
    sources = panels.registered()
    readings = _PANELS.read({source.key: source.try_read for source in sources})
    return tuple(_panel(source, readings[source.key]) for source in sources)


def _panel(source: PanelSource, reading: FigureReading[Panel]) -> Panel:
    panel = reading.value or source.unknown()
    return panel if reading.last_read_ms is None else panel.outdated(reading.last_read_ms)


@until_changed(period_ms=SLOW_REREAD_MS)
def _past_incidents() -> tuple[IncidentRow, ...]:
    try:
        return tuple(recent_incidents(limit=INCIDENT_ROWS, ended_only=True))
    except django.db.Error as error:
        if not is_table_unreadable(error):
            raise
        # The upgrade's migration has not run yet, which the health status reports.
        return ()


@until_changed(period_ms=SLOW_REREAD_MS)
def _interventions(using: str) -> tuple[InterventionRow, ...]:
    try:
        return latest_interventions(using, limit=INTERVENTION_ROWS)
    except django.db.Error as error:
        if not is_table_unreadable(error):
            raise
        return ()  # as for the incidents


def _incident_json(row: IncidentRow) -> dict[str, Any]:
    # The script builds the URL, because the feed does not know the URL prefix.
    names = ("id", "status", "title", "started_ms", "duration_ms")
    return {name: getattr(row, name) for name in names}
