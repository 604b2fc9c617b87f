"""The sweeper: a background loop that advances transactions after a lost message or a crash.

Several sweepers may run at once. Each selects the due transactions with SKIP LOCKED and postpones
their next sweep, so that other sweepers skip them. That delay grows with each sweep and has jitter.
If a sweeper dies, another one takes over its transactions after the delay.
"""

import logging
import threading
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from functools import partial

from coordination import conf
from coordination.base.observer.database_jobs import DatabaseJob, prepared_branch_job
from coordination.base.observer.poller import Poller
from coordination.base.observer.polling_loop import DueWork, run_when_due
from coordination.connections.django_db.database import StatementError
from coordination.connections.shared_connections import close_idle, shared_connections
from coordination.exceptions import CoordinationError
from coordination.failpoints import hit
from coordination.runtime.attempt_context import run_worker_job
from coordination.transactions import spans
from coordination.transactions.core import branch_names
from coordination.transactions.deciding import recovery
from coordination.transactions.errors import InDoubt
from coordination.transactions.execution.action_runner import (
    BROKER,
    BROKER_RETRIES,
    DueAction,
    due_actions,
)
from coordination.transactions.recovery import dead_callers, orphans
from coordination.transactions.recovery.lanes import Job, Lanes, Submit
from coordination.transactions.stores.backends import store

logger = logging.getLogger(__name__)

BATCH = 200
IDLE_S = 0.5
ORPHANS_EVERY_S = 5.0
ABANDONED_EVERY_S = 0.25
"""Shorter than the time between two polls, so that each poll can start another attempt."""
LEASE_BASE_MS, LEASE_CAP_MS = 2_000, 8_000
NEXT_DUE = f"SELECT least(min(next_at), ({dead_callers.NEXT_DUE})) FROM concord_transaction"  # noqa: S608


def sweep_once() -> int:
    """Resume a batch of unfinished transactions that are due for a retry; return how many.

    This runs in the calling thread. Messages go last, so that no decision waits for the broker.
    """
    sends: list[Job] = []
    brokers = (BROKER, BROKER_RETRIES)
    count = _sweep(lambda server, _, job: sends.append(job) if server in brokers else job())
    for send in sends:
        send()
    return count


def _sweep(submit: Submit) -> int:
    for gid, check in dead_callers.due_checks():
        submit(check.server, gid, partial(_perform, check, gid, submit))
    gids = store().lease_due(limit=BATCH, base_ms=LEASE_BASE_MS, cap_ms=LEASE_CAP_MS)
    if gids:
        hit("sweep.lease.after")
        _submit_actions(gids, submit)
    return len(gids)


def _submit_actions(gids: Sequence[str], submit: Submit) -> None:
    for snapshot in store().readable_snapshots(gids):
        with _logging_errors(snapshot.gid):
            for action in due_actions(snapshot, resend=True):
                submit(action.server, snapshot.gid, partial(_perform, action, snapshot.gid, submit))


def _perform(action: DueAction, gid: str, submit: Submit) -> None:
    with _logging_errors(gid):
        with spans.sweep_span(gid, store().traceparent):
            is_more_due = run_worker_job(action.run)
        if is_more_due:
            _submit_actions([gid], submit)


@contextmanager
def _logging_errors(gid: str) -> Iterator[None]:
    """Log the errors of one transaction, which must not stop the others."""
    try:
        yield
    except (StatementError, InDoubt) as error:
        logger.warning("Could not advance transaction %s: %s", gid, error)
    except CoordinationError:
        raise
    except Exception:
        logger.exception("Unexpected error while advancing transaction %s.", gid)


def run(stop: threading.Event, poller: Poller | None = None) -> None:
    """Keep resuming interrupted transactions until `stop` is set.

    This thread waits only for the coordinator's database. Work that needs another server runs in
    that server's lane.
    """
    work = DueWork(sql=NEXT_DUE, poll_s=IDLE_S, batch=BATCH)
    with _lanes() as submit:
        step = partial(_sweep, submit)
        run_when_due("Recovering transactions", step, work, poller=poller, stop=stop)


def abandoned_commit_job() -> DatabaseJob:
    """Return the job that finishes the commits which one of their own databases decides."""
    return prepared_branch_job(
        "Finishing the abandoned commits of",
        recovery.recover_database,
        prefix=f"{branch_names.PREFIX}{conf.current().node}-",
        age_s=recovery.MIN_AGE_S,
        poll_s=ABANDONED_EVERY_S,
    )


@contextmanager
def orphan_job() -> Iterator[DatabaseJob]:
    """Yield the job that finishes a database's orphans, also while the coordinator is down."""
    with _lanes() as submit:
        yield prepared_branch_job(
            "Finishing the orphans of",
            partial(orphans.sweep_database, submit=submit),
            prefix=f"cc:{conf.current().node}-",
            age_s=orphans.QUORUM_MIN_AGE_S,
            poll_s=ORPHANS_EVERY_S,
        )


@contextmanager
def _lanes() -> Iterator[Submit]:
    with closing(Lanes()) as lanes:
        yield lambda server, key, job: lanes.submit(server, key, partial(_run_job, job))
    close_idle()


def _run_job(job: Job) -> None:
    try:
        with shared_connections(urgent=True):
            job()
    except (CoordinationError, StatementError) as error:
        logger.warning("Could not recover a transaction; will retry: %s", error)
