"""The sweeper's retention loop: runs every pruner in batches, with pauses to limit the load."""

from __future__ import annotations

import threading
from collections.abc import Callable
from functools import cache, partial

from django.db import connections

from coordination import conf
from coordination.base.observer.polling_loop import JobSequence, PollIntervals, run_loop
from coordination.kernel.settings.values import DATABASE
from coordination.transactions.deciding.pruning import prune_database
from coordination.transactions.participants.registry import registered
from coordination.transactions.recovery import orphans
from coordination.transactions.recovery.pruner import TransactionPruner
from coordination.transactions.recovery.stale_witnesses import StaleWitnessPruner
from coordination.transactions.recovery.unobserved_transactions import skip_audits
from coordination.transactions.registers.pruner import prune_registers

BATCH_PAUSE_S, ROUND_PAUSE_S = 0.2, 60.0


def run(stop: threading.Event, *, round_pause_s: float = ROUND_PAUSE_S) -> None:
    """Keep deleting expired transaction data until `stop` is set.

    Unreachable databases are left for the next pass.
    """
    unfinished: JobSequence | None = None
    witness_pruner = cache(StaleWitnessPruner)  # Each keeps its pause from round to round.

    def step() -> int:
        nonlocal unfinished
        unfinished = unfinished or JobSequence(*_steps(witness_pruner))
        if not (done := unfinished.step()):
            unfinished = None
        return done

    run_loop(
        "Pruning old transactions",
        step,
        intervals=PollIntervals(busy_s=round_pause_s, idle_s=round_pause_s),
        stop=stop,
        due_in=lambda: BATCH_PAUSE_S if unfinished else None,
    )


def run_once() -> None:
    """Run every pruner to completion, without pauses, to delete expired transaction data.

    Raises the errors of the coordinator's database.
    """
    for step in _steps(StaleWitnessPruner):
        while step():
            pass


def databases() -> list[str]:
    """Return the aliases of the databases in which this node's branches record how they finished.

    Those records (witness and barrier rows) have to be pruned.
    """
    settings = conf.current()
    used = {entry.using for entry in registered().values()} | {settings.transactions.using}
    # Database stores host the queue and counter branches of transactions.
    used |= {each.using for each in settings.stores.values() if each.backend == DATABASE}
    used.update(settings.atomic_databases)
    return sorted(used & set(connections.databases))


def _steps(witness_pruner: Callable[[str], StaleWitnessPruner]) -> list[Callable[[], int]]:
    return [
        skip_audits,
        TransactionPruner().step,
        *(witness_pruner(using).step for using in databases()),
        *(partial(prune_database, using) for using in orphans.aliases()),
        prune_registers,
    ]
