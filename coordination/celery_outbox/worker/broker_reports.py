"""What a worker cannot write to a database reaches the sweeper through the broker.

So a worker that is cut off has no live task repeated, and its death loses no ending.
"""

import logging
from collections.abc import Sequence
from functools import partial
from typing import Any, Final

from coordination import conf
from coordination.celery_outbox import queue_workers
from coordination.celery_outbox.queue_workers import WorkerSighting
from coordination.celery_outbox.run_endings import RunEnding
from coordination.celery_outbox.worker.repository import ClaimedMessages
from coordination.connections.celery import mailboxes as celery_mailboxes
from coordination.connections.celery.broker import TIMEOUT_S, broker_of
from coordination.connections.database_errors import DATABASE_ERRORS, is_transient
from coordination.runtime import clock

logger = logging.getLogger(__name__)

_REPORTED: Final = ("worker", "up_us", "ago_us", "prefetch", "claims", "is_receiving", "broker")
"""The fields of a sighting in a report, which is always about a worker itself."""


def send_runs(
    app: Any, using: str, *, worker: str, running: Sequence[str], endings: Sequence[RunEnding]
) -> None:
    """Report a worker's running rows and unsaved endings. Raises as `Broker` does."""
    report = {"worker": worker, "running": running, "endings": [e.to_json() for e in endings]}
    _send(app, using, report)


def send_sighting(app: Any, using: str, sighting: WorkerSighting, queues: Sequence[str]) -> None:
    """Report a worker that runs a database's messages without claims. Raises as `Broker` does."""
    fields = {name: getattr(sighting, name) for name in _REPORTED}
    _send(app, using, {"sighting": fields, "queues": queues})


def send_outage(app: Any, using: str, *, worker: str, queues: Sequence[str]) -> None:
    """Report a worker whose messages wait for a database. Raises as `Broker` does."""
    # The sweeper may read this days later, when it first misses a message.
    _send(app, using, {"outage_ms": clock.time_ms(), "worker": worker, "queues": queues})


def apply_all(app: Any, using: str) -> bool:
    """Apply a database's reports for a while. Return whether none is left."""
    drain = partial(celery_mailboxes.drain, name=_mailbox(using), handle=partial(_apply, using))
    return broker_of(app).read(drain, timeout_s=TIMEOUT_S)


def _send(app: Any, using: str, report: dict[str, Any]) -> None:
    put = partial(celery_mailboxes.put, name=_mailbox(using), value=report)
    broker_of(app).write(put)


def _mailbox(using: str) -> str:
    return f"concord.{conf.current().node}.reports.{using}"


def _apply(using: str, report: Any) -> None:
    try:
        if "sighting" in report:
            queue_workers.record(WorkerSighting(**report["sighting"]), report["queues"])
            return
        if "outage_ms" in report:
            ago_us = max(0, clock.time_ms() - report["outage_ms"]) * 1000
            outage = WorkerSighting.of_outage(report["worker"], ago_us=ago_us)
            queue_workers.record(outage, report["queues"])
            return
        rows = ClaimedMessages(using)
        rows.renew(report["running"], worker=report["worker"])
        for values in report["endings"]:
            rows.finish(RunEnding.from_json(values), is_late=True)
    except Exception as error:
        if isinstance(error, DATABASE_ERRORS) and is_transient(error):
            raise
        logger.warning("A Celery worker's report cannot be applied, and is dropped: %r", error)
