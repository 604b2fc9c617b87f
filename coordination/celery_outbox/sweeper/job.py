"""The sweeper's work in each database. It runs without the setting too, for remaining rows."""

import logging
import threading
from typing import Final

from coordination import conf
from coordination.base.observer.database_jobs import DatabaseJob
from coordination.base.observer.polling_loop import DueWork, PollIntervals, run_loop
from coordination.celery_outbox.row_sql import TABLE
from coordination.celery_outbox.sweeper import due_times, sweep_states
from coordination.celery_outbox.sweeper.due_times import DueSearch
from coordination.celery_outbox.sweeper.repository import has_outbox
from coordination.connections.database_errors import DATABASE_ERRORS
from coordination.connections.django_db.introspection import writable_aliases

logger = logging.getLogger(__name__)

BATCH_SIZE: Final = 100
WATCH_S: Final = 3.0


def job() -> DatabaseJob:
    """Return the job that sends, resends and prunes the Celery tasks of a database."""
    settings = conf.current()
    work = DueWork(
        sql=due_times.poll_sql(settings.node, is_enabled=bool(settings.celery_outbox)),
        poll_s=1.0 if settings.celery_outbox else 10.0,
        batch=BATCH_SIZE,
        table=TABLE,
    )
    return DatabaseJob(name="Sending the Celery tasks of", step=step, work=work)


def step(using: str) -> int:
    """Do one batch of the work that is due in a database, and return its size."""
    if not has_outbox(using):
        return 0
    first_due, now_us = sweep_states.of(using).search.find()
    if all(due_us is None for due_us in first_due):
        return 0
    # Only now, because this imports Celery.
    from coordination.celery_outbox.sweeper import due_rows

    return due_rows.sweep(using, first_due, now_us=now_us, batch_size=BATCH_SIZE)


def sweep_all() -> None:
    """Do the work that is due in every database."""
    for using in writable_aliases():
        sweep_states.of(using).search = DueSearch(using)  # which starts at the oldest row
        try:
            while step(using) >= BATCH_SIZE:
                pass
        except DATABASE_ERRORS as error:
            logger.warning("Could not send the Celery tasks of %r: %s", using, error)


def watch_broker(stop: threading.Event) -> None:
    """Keep the records of the broker and its workers up to date, until `stop` is set."""
    from coordination.celery_outbox.sweeper import surroundings

    intervals = PollIntervals(busy_s=WATCH_S, idle_s=WATCH_S)
    run_loop("Watching Celery's broker", surroundings.watch, intervals=intervals, stop=stop)
