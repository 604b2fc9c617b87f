"""Read the processes' heartbeats, and the queue lengths from Celery's broker."""

from __future__ import annotations

from dataclasses import asdict, dataclass
from typing import Any, Final

from celery import current_app
from django.utils.translation import gettext_lazy as _

from coordination import conf
from coordination.base.celery_api.backlog import backlog
from coordination.base.celery_api.routing import can_reach_workers
from coordination.celery_outbox.operator import databases
from coordination.celery_outbox.operator.health_queries import OutboxSymptoms
from coordination.celery_outbox.tables import CeleryWorker
from coordination.exceptions import CoordinationError
from coordination.health import thresholds
from coordination.health.api import read_health, uses_celery_outbox
from coordination.health.causes import ROLE_CAUSES, Cause
from coordination.health.types import Health
from coordination.runtime.retry import RetryBackoff
from coordination.translatable import Text
from coordination.workers.heartbeats.stores.backends import get_heartbeat_store
from coordination.workers.heartbeats.types import ProcessStatus
from coordination.workers.supervisor.roles import QUEUE_SUFFIXES, queues_of

from ..celery_tasks.backlogs import CeleryBacklogs, read_waiting
from ..database import QueryTimeoutError, records_alias
from ..limits import OUTAGE_S, WORKER_ROWS
from .rows import (
    CeleryQueueRow,
    CeleryQueueState,
    WorkerRow,
    WorkersSummary,
    celery_queue_rows,
    last_to_leave,
    summarize_workers,
    with_backlogs,
)

_PHASES: Final = ("prepare", "finish", "decide", "call")
_NO_STORE: Final = _("Heartbeats need PostgreSQL or a Redis store.")


@dataclass(frozen=True, slots=True, kw_only=True)
class WorkersData:
    """All data of the workers page."""

    at_ms: int
    lead: WorkersSummary
    queues: tuple[CeleryQueueRow, ...]
    rows: tuple[WorkerRow, ...]
    left: int
    """The number of processes omitted from `rows`."""
    unreadable: tuple[str, ...] = ()
    """The databases whose waiting Celery tasks are left out."""

    def to_json(self) -> dict[str, Any]:
        """Return this object as JSON-serializable data."""
        return {
            "at": self.at_ms,
            "lead": asdict(self.lead),
            "queues": [row.to_json() for row in self.queues],
            "rows": [row.to_json() for row in self.rows],
            "left": self.left,
            "unreadable": self.unreadable,
        }


def read_workers(now_ms: int) -> WorkersData:
    """Read the data of the workers page. An unreachable server is reported in the result."""
    rows, error = _read_heartbeats(now_ms)
    node = conf.current().node
    names: list[str] = []
    if can_reach_workers():
        names += [f"{node}.{phase}" for phase in _PHASES]
        names.append(str(current_app.conf.task_default_queue))
    names += [name for row in rows for name in row.report.queues]
    health = read_health()
    missing_workers = _queues_with_missing_worker(health, node)
    names += missing_workers
    waiting = _read_waiting()
    names += sorted(name for name, tasks in waiting.queues.items() if name and tasks.waiting)
    queues = celery_queue_rows(
        rows, names, backlog(dict.fromkeys(names)), missing_workers, lists_all_workers=not error
    )
    lacks_worker = any(row.name in waiting.queues and not row.takers for row in queues)
    queues = with_backlogs(queues, waiting.queues, _served_elsewhere() if lacks_worker else ())
    missing = {
        name for row in queues if row.state is CeleryQueueState.DESERTED for name in row.silent
    }
    # List first the silent workers whose queues have no other worker, and other silent ones last.
    ordered = sorted(rows, key=lambda row: (row.name not in missing, not row.alive, row.name))
    return WorkersData(
        at_ms=now_ms,
        lead=summarize_workers(rows, queues, error),
        queues=queues,
        rows=tuple(ordered[:WORKER_ROWS]),
        left=max(0, len(ordered) - WORKER_ROWS),
        unreadable=tuple(waiting.unreadable),
    )


def _read_waiting() -> CeleryBacklogs:
    if not uses_celery_outbox():
        return CeleryBacklogs({}, [])
    try:
        return read_waiting()
    except QueryTimeoutError:  # The processes can still be shown.
        return CeleryBacklogs({}, [records_alias()])


def _served_elsewhere() -> set[str]:
    """Return the queues that a worker without Concord has lately served, as health sees it."""

    def read(using: str) -> set[str]:
        look = OutboxSymptoms.of(using)
        workers = CeleryWorker.objects.using(using).filter(node=conf.current().node, claims=False)
        seen = workers.filter(seen_us__gt=look.now_us - thresholds.RESTART_MS * 1000)
        drained = look.drained_queues(within_ms=thresholds.CELERY_WAIT_MS)
        return drained.union(seen.values_list("queue", flat=True))

    return set().union(*databases.in_each(read).found.values())


def _queues_with_missing_worker(health: Health, node: str) -> list[str]:
    """Return the Celery queues that the overview page reports as having no worker."""
    role_queues = {ROLE_CAUSES[role]: queues_of(role, node) for role in QUEUE_SUFFIXES}
    names: list[str] = []
    for problem in health.problems_and_symptoms:
        is_participant = problem.cause is Cause.PARTICIPANT_WORKER_MISSING
        names += [problem.subject] if is_participant else role_queues.get(problem.cause, [])
    return names


def live_reports() -> list[ProcessStatus] | None:
    """Return the last report of each running process, or None if not all of them are known."""
    rows, error = _read_heartbeats(0)
    return None if error else [row.report for row in rows if row.alive]


class _Outage:
    """Remembers the last failure to read the heartbeats, and pauses reads for `OUTAGE_S`.

    Every page reads the heartbeats, so an unreachable server would otherwise block every request.
    """

    pause = RetryBackoff(OUTAGE_S, OUTAGE_S)
    why = ""


def _read_heartbeats(now_ms: int) -> tuple[list[WorkerRow], Text]:
    """Return the processes that have sent heartbeats, or the reason why they are unknown."""
    if (heartbeats := get_heartbeat_store()) is None:
        return [], _NO_STORE
    if _Outage.pause.is_active:
        return [], _Outage.why
    try:
        reports = heartbeats.read_reports()
    except CoordinationError as error:
        # In this order, so that a concurrent request never finds a pause without its reason.
        _Outage.why = str(error)
        _Outage.pause.begin()
        return [], _Outage.why
    rows = [WorkerRow.from_heartbeat(heartbeat, now_ms) for heartbeat in reports.heartbeats]
    return [*rows, *last_to_leave(reports.shutdowns, rows, now_ms)], ""
