"""The sweeper: a background loop that advances transactions after a lost message or a crash.

Several sweepers may run at once. Each selects the due transactions with SKIP LOCKED and postpones
their next sweep, so that other sweepers skip them. That delay grows with each sweep and has jitter.
If a sweeper dies, another one takes over its transactions after the delay.
"""

import logging
import threading
from collections.abc import Callable

from coordination.connections.django_db.database import StatementError
from coordination.connections.django_db.lifecycle import (
    close_old_connections,
    return_pooled_connections,
)
from coordination.exceptions import CoordinationError
from coordination.failpoints import hit
from coordination.runtime import clock
from coordination.transactions.errors import InDoubt
from coordination.transactions.execution import action_runner
from coordination.transactions.recovery import orphans
from coordination.transactions.stores.backends import store

logger = logging.getLogger(__name__)

BATCH = 200
IDLE_S = 0.5
ORPHANS_EVERY_S = 5.0
LEASE_BASE_MS, LEASE_CAP_MS = 2_000, 8_000
FAILURE_PAUSE_S = (0.25, 5.0)


def sweep_once() -> int:
    """Resume a batch of unfinished transactions that are due for a retry; return how many."""
    gids = store().lease_due(limit=BATCH, base_ms=LEASE_BASE_MS, cap_ms=LEASE_CAP_MS)
    if not gids:
        return 0
    hit("sweep.lease.after")
    for snapshot in store().readable_snapshots(gids):
        try:
            action_runner.perform(snapshot, resend=True)
        except (StatementError, InDoubt) as error:
            logger.warning("Could not advance transaction %s: %s", snapshot.gid, error)
        except CoordinationError:
            raise
        except Exception:
            # One broken transaction must not stop the others.
            logger.exception("Unexpected error while advancing transaction %s.", snapshot.gid)
    return len(gids)


def run(stop: threading.Event, *, orphans_every_s: float = ORPHANS_EVERY_S) -> None:
    """Keep resuming interrupted transactions until `stop` is set.

    Back off exponentially during an outage.
    """
    pause_s, pause_s_max = FAILURE_PAUSE_S
    failures, orphans_due = 0, 0.0
    while not stop.is_set():
        swept = _run_step(sweep_once)
        if clock.monotonic() >= orphans_due:
            # Run this even if the sweep failed: a quorum can finish branches without the
            # coordinator.
            _run_step(orphans.sweep)
            orphans_due = clock.monotonic() + orphans_every_s
        return_pooled_connections()
        if swept is None:
            failures += 1
            stop.wait(min(pause_s_max, pause_s * 2**failures))
            continue
        failures = 0
        if swept < BATCH:
            stop.wait(IDLE_S)


def _run_step(step: Callable[[], int]) -> int | None:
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
