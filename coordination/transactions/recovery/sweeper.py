"""The sweeper: a background loop that advances transactions after a lost message or a crash.

Several sweepers may run at once. Each selects the due transactions with SKIP LOCKED and postpones
their next sweep, so that other sweepers skip them. That delay grows with each sweep and has jitter.
If a sweeper dies, another one takes over its transactions after the delay.
"""

import logging
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from functools import partial
from typing import TypeVar

from coordination.connections.django_db.database import StatementError
from coordination.connections.django_db.lifecycle import (
    close_old_connections,
    return_pooled_connections,
)
from coordination.exceptions import CoordinationError
from coordination.failpoints import hit
from coordination.runtime import clock
from coordination.transactions import spans
from coordination.transactions.errors import InDoubt
from coordination.transactions.execution.action_runner import BROKER, DueAction, due_actions
from coordination.transactions.recovery import orphans
from coordination.transactions.recovery.lanes import Job, Lanes, Submit
from coordination.transactions.stores.backends import store

logger = logging.getLogger(__name__)

T = TypeVar("T")

BATCH = 200
IDLE_S = 0.5
ORPHANS_EVERY_S = 5.0
LEASE_BASE_MS, LEASE_CAP_MS = 2_000, 8_000
FAILURE_PAUSE_S = (0.25, 5.0)


def sweep_once() -> int:
    """Resume a batch of unfinished transactions that are due for a retry; return how many.

    This runs in the calling thread. Messages go last, so that no decision waits for the broker.
    """
    sends: list[Job] = []
    count = _sweep(lambda server, _, job: sends.append(job) if server == BROKER else job())
    for send in sends:
        send()
    return count


def _sweep(submit: Submit) -> int:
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
            is_more_due = action.run()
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


def run(stop: threading.Event, *, orphans_every_s: float = ORPHANS_EVERY_S) -> None:
    """Keep resuming interrupted transactions until `stop` is set.

    This thread waits only for the coordinator's database, and backs off exponentially during its
    outage. Work that needs another server runs in that server's lane.
    """
    pause_s, pause_s_max = FAILURE_PAUSE_S
    failures, orphans_due = 0, 0.0
    with closing(Lanes()) as lanes:

        def submit(server: str, key: str, job: Job) -> None:
            lanes.submit(server, key, partial(_run_step, job))

        while not stop.is_set():
            swept = _run_step(partial(_sweep, submit))
            if clock.monotonic() >= orphans_due:
                # Run this even if the sweep failed: a quorum can finish branches without the
                # coordinator.
                for using in orphans.aliases():
                    scan = partial(orphans.sweep_database, using, submit=submit)
                    submit(f"database {using}", "orphans", scan)
                orphans_due = clock.monotonic() + orphans_every_s
            return_pooled_connections()
            if swept is None:
                failures += 1
                stop.wait(min(pause_s_max, pause_s * 2 ** min(failures, 16)))
                continue
            failures = 0
            if swept < BATCH:
                stop.wait(IDLE_S)


def _run_step(step: Callable[[], T]) -> T | None:
    """Run one sweep function and return its result. If it raises, log the error and return None, so
    that the sweeper keeps running.
    """
    try:
        return step()
    except (CoordinationError, StatementError) as error:
        logger.warning(
            "The background sweep failed to recover or clean up transactions; will retry: %s", error
        )
    except Exception:
        logger.exception("sweep failed")
    close_old_connections()
    return None
