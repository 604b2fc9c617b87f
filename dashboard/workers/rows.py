"""Immutable rows that describe the running processes and the Celery queues, from heartbeats."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Mapping
from dataclasses import asdict, dataclass, replace
from enum import StrEnum
from typing import Any, Final

from django.utils.text import format_lazy
from django.utils.translation import gettext_lazy as _
from django.utils.translation import ngettext_lazy

from coordination.celery_outbox.core.backlogs import QueueBacklog
from coordination.health import thresholds
from coordination.translatable import Text
from coordination.workers.heartbeats.types import LastHeartbeat, ProcessKind, ProcessStatus

from ..format.humanize import number

_OWN_QUEUE: Final = re.compile(r"bcast\..*|.*\.dq2")
"""Celery's names for a queue that belongs to one worker, and is not meant to outlive it."""


class WorkerState(StrEnum):
    """The state of a process according to its last heartbeat."""

    STOPPED = "stopped"
    """The process has shut down cleanly."""
    SILENT = "silent"
    WORKING = "working"
    IDLE = "idle"
    RUNNING = "running"


class CeleryQueueState(StrEnum):
    """Whether a Celery queue has a worker."""

    DESERTED = "deserted"
    LEFT = "left"
    """Its workers have shut down cleanly, and nothing waits."""
    UNKNOWN = "unknown"
    TAKEN = "taken"
    UNUSED = "unused"


@dataclass(frozen=True, slots=True, kw_only=True)
class WorkerRow:
    """One process that is running or has recently stopped sending heartbeats."""

    name: str
    state: WorkerState
    heard_ms: int
    up_since_ms: int
    report: ProcessStatus

    @classmethod
    def from_heartbeat(cls, heartbeat: LastHeartbeat, now_ms: int) -> WorkerRow:
        """Build the row from a heartbeat, converting its ages to timestamps using `now_ms`."""
        heard_ms = now_ms - heartbeat.ago_ms
        return cls(
            name=heartbeat.name,
            state=_state(heartbeat),
            heard_ms=heard_ms,
            up_since_ms=heard_ms - heartbeat.report.up_ms,
            report=heartbeat.report,
        )

    @property
    def display_name(self) -> str:
        """The name to display: a Celery worker's own name, or the command of any other process."""
        kind = self.report.kind
        if kind is ProcessKind.PERFORM:
            return "concord run-tasks"
        return self.name if kind is ProcessKind.WORKER else f"concord {kind}"

    @property
    def queues(self) -> tuple[str, ...]:
        """The names of the queues of a Celery worker, a task worker or a consumer."""
        keys = (self.report.consumes, *self.report.task_queues)
        return self.report.queues or tuple(key.partition(" ")[2] for key in keys if key)

    @property
    def alive(self) -> bool:
        """Whether the process has sent a heartbeat recently."""
        return self.state not in (WorkerState.SILENT, WorkerState.STOPPED)

    def to_json(self) -> dict[str, Any]:
        """Return this object as JSON-serializable data."""
        rest = {
            "id": self.name,
            "state": self.state,
            "called": self.display_name,
            "heard": self.heard_ms,
            "queues": self.queues,
        }
        jobs = [asdict(job) for job in self.report.jobs]
        report = asdict(self.report)
        del report["attempts"]
        return report | rest | {"up": self.up_since_ms, "jobs": jobs}


def last_to_leave(
    shutdowns: Iterable[LastHeartbeat], others: Iterable[WorkerRow], now_ms: int
) -> list[WorkerRow]:
    """Return the last worker to shut down of each Celery queue that none of `others` consumes."""
    covered = {name for row in others for name in row.report.queues}
    rows = []
    for last in sorted(shutdowns, key=lambda last: last.ago_ms):
        queues = tuple(name for name in last.report.queues if not _OWN_QUEUE.fullmatch(name))
        if not covered.issuperset(queues):
            covered.update(queues)
            report = replace(last.report, queues=queues, busy=0, jobs=())
            row = WorkerRow.from_heartbeat(replace(last, report=report), now_ms)
            rows.append(replace(row, state=WorkerState.STOPPED))
    return rows


def _state(heartbeat: LastHeartbeat) -> WorkerState:
    report = heartbeat.report
    if heartbeat.is_silent:
        return WorkerState.SILENT
    if not report.counts_tasks:
        return WorkerState.RUNNING
    return WorkerState.WORKING if report.busy or report.rate else WorkerState.IDLE


@dataclass(frozen=True, slots=True, kw_only=True)
class CeleryQueueRow:
    """One Celery queue and the workers that consume it."""

    name: str
    waiting: int | None
    """The number of waiting tasks, or None if neither the broker nor the outbox has counted any."""
    is_capped: bool = False
    """Whether more tasks may be waiting."""
    oldest_ms: int | None = None
    """For how long the oldest of them has been due. Only tasks of CELERY_OUTBOX have an age."""
    takers: tuple[Text, ...]
    silent: tuple[str, ...]
    """The workers of this queue that have stopped sending heartbeats."""
    left_ms: int | None = None
    """When the last heartbeat came from this queue's workers that have stopped sending them."""
    stopped: tuple[str, ...] = ()
    """The last of this queue's workers, if it has shut down cleanly."""
    is_worker_missing: bool = False
    """Whether the health assessment reports this queue's worker as missing."""
    lists_all_workers: bool = True
    """False if workers may be running whose heartbeats were not read."""

    @property
    def state(self) -> CeleryQueueState:
        """The state of the Celery queue: TAKEN if a live worker consumes it.

        Otherwise the queue is DESERTED if messages are waiting, if its workers have stopped sending
        heartbeats, or if the health assessment reports its worker as missing. It is LEFT if its
        last worker has shut down. Any other queue is UNUSED, or UNKNOWN if the broker did not
        report its length.
        """
        if self.takers:
            return CeleryQueueState.TAKEN
        if not self.lists_all_workers and not self.is_worker_missing:
            return CeleryQueueState.UNKNOWN
        if self.waiting or self.silent or self.is_worker_missing:
            return CeleryQueueState.DESERTED
        if self.stopped:
            return CeleryQueueState.LEFT
        return CeleryQueueState.UNKNOWN if self.waiting is None else CeleryQueueState.UNUSED

    def to_json(self) -> dict[str, Any]:
        """Return this object as JSON-serializable data."""
        return asdict(self) | {"state": self.state}


@dataclass(frozen=True, slots=True, kw_only=True)
class WorkersSummary:
    """The status line at the top of the workers page."""

    icon: str
    hue: str
    text: Text
    more: Text = ""


def celery_queue_rows(
    workers: Iterable[WorkerRow],
    names: Iterable[str],
    waiting: Mapping[str, int] | None,
    missing_workers: Collection[str] = (),
    *,
    lists_all_workers: bool = True,
) -> tuple[CeleryQueueRow, ...]:
    """Return a row for each Celery queue that is in `names` or that one of `workers` consumes.

    Queues that need a worker but have none come first. `missing_workers` names the queues whose
    worker the health assessment reports as missing.
    """
    workers = tuple(workers)
    queue_names = dict.fromkeys(
        [*names, *(name for each in workers for name in each.report.queues)]
    )
    rows = []
    for name in queue_names:
        consumers = [each for each in workers if name in each.report.queues]
        silent = [each for each in consumers if each.state is WorkerState.SILENT]
        row = CeleryQueueRow(
            name=name,
            waiting=None if waiting is None else waiting.get(name),
            takers=tuple(each.name for each in consumers if each.alive),
            silent=tuple(each.name for each in silent),
            left_ms=max((each.heard_ms for each in silent), default=None),
            stopped=tuple(each.name for each in consumers if each.state is WorkerState.STOPPED),
            is_worker_missing=name in missing_workers,
            lists_all_workers=lists_all_workers,
        )
        rows.append(row)
    return _deserted_first(rows)


def with_backlogs(
    rows: Iterable[CeleryQueueRow],
    backlogs: Mapping[str, QueueBacklog],
    served_elsewhere: Collection[str],
) -> tuple[CeleryQueueRow, ...]:
    """Add what the outbox knows: the waiting tasks, and the workers that send no heartbeats."""
    found = []
    for row in rows:
        known = _with_backlog(row, backlogs[row.name]) if row.name in backlogs else row
        if not row.takers and row.name in served_elsewhere:
            known = replace(known, takers=(_("a worker without Concord"),))
        found.append(known)
    return _deserted_first(found)


def _with_backlog(row: CeleryQueueRow, backlog: QueueBacklog) -> CeleryQueueRow:
    waiting = backlog.depth(row.waiting)
    # Another service may have taken them. Their rows then wait until the sweeper has noticed.
    may_be_taken = row.waiting == 0 and backlog.oldest_ms < thresholds.CELERY_WAIT_MS
    has_unseen_worker = may_be_taken and waiting > 0 and not row.silent
    return replace(
        row,
        waiting=waiting,
        is_capped=backlog.is_capped and waiting == backlog.waiting and waiting != row.waiting,
        oldest_ms=backlog.oldest_ms if backlog.waiting else None,
        lists_all_workers=row.lists_all_workers and not has_unseen_worker,
    )


def _deserted_first(rows: Iterable[CeleryQueueRow]) -> tuple[CeleryQueueRow, ...]:
    return tuple(sorted(rows, key=lambda row: row.state is not CeleryQueueState.DESERTED))


def summarize_workers(
    workers: Iterable[WorkerRow],
    queues: Iterable[CeleryQueueRow],
    error: Text = "",
) -> WorkersSummary:
    """Summarize the heartbeats. `error` says why not all of them are known."""
    if error:
        return WorkersSummary(
            icon="unknown",
            hue="unknown",
            text=_("The status of the workers is unknown."),
            more=error,
        )
    workers = tuple(workers)
    unserved = [row for row in queues if row.state is CeleryQueueState.DESERTED]
    if unserved:
        return _unserved_summary(unserved)
    alive = [worker.report for worker in workers if worker.alive]
    if not alive:
        return WorkersSummary(icon="ended", hue="idle", text=_("No process is sending heartbeats."))
    return _online_summary(alive, silent=sum(row.state is WorkerState.SILENT for row in workers))


def _online_summary(alive: list[ProcessStatus], *, silent: int) -> WorkersSummary:
    """Count processes of every kind, as the menu and the table do."""
    count = len(alive)
    with_slots = [report for report in alive if report.counts_tasks]
    if with_slots:
        online = ngettext_lazy(
            "{count} process is online, with {busy} of {slots} task slots in use.",
            "{count} processes are online, with {busy} of {slots} task slots in use.",
            count,
        )
    else:
        online = ngettext_lazy("{count} process is online.", "{count} processes are online.", count)
    text = format_lazy(
        online,
        count=number(count),
        busy=number(sum(report.busy for report in with_slots)),
        slots=number(sum(report.slots for report in with_slots)),
    )
    others = ngettext_lazy(
        "{count} other process is silent.", "{count} other processes are silent.", silent
    )
    more = format_lazy(others, count=number(silent)) if silent else ""
    return WorkersSummary(icon="ok", hue="ok", text=text, more=more)


def _unserved_summary(rows: list[CeleryQueueRow]) -> WorkersSummary:
    waiting = sum(row.waiting or 0 for row in rows)
    text = (
        ngettext_lazy(
            "No worker is consuming {queues}; {count} message is waiting.",
            "No worker is consuming {queues}; {count} messages are waiting.",
            waiting,
        )
        if waiting
        else _("No worker is consuming {queues}; no messages are waiting yet.")
    )
    advice = _(
        "Run “manage.py concord run”, start a worker with --queues {queues}, or check why the "
        "previous workers stopped."
    )
    names = [row.name for row in rows]
    if all(row.oldest_ms is not None for row in rows):  # `concord run` serves none of these
        advice = _("Start a Celery worker with --queues {queues}, or correct the tasks' route.")
    return WorkersSummary(
        icon="bad",
        hue="bad" if waiting else "wait",
        text=format_lazy(text, queues=", ".join(names), count=number(waiting)),
        more=format_lazy(advice, queues=",".join(names)),
    )
