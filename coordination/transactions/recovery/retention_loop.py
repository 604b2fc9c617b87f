"""The sweeper's retention loop: runs every pruner in batches, with pauses to limit the load."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable

import django.db
from django.db import connections

from coordination import conf
from coordination.connections.django_db.database import UNREACHABLE, StatementError
from coordination.connections.django_db.lifecycle import (
    close_old_connections,
    return_pooled_connections,
)
from coordination.exceptions import CoordinationError
from coordination.kernel.settings.values import DATABASE
from coordination.transactions.participants.registry import registered
from coordination.transactions.recovery.pruner import TransactionPruner
from coordination.transactions.recovery.stale_witnesses import StaleWitnessPruner
from coordination.transactions.recovery.unobserved_transactions import skip_audits
from coordination.transactions.registers.pruner import prune_registers

logger = logging.getLogger(__name__)

BATCH_PAUSE_S, ROUND_PAUSE_S = 0.2, 60.0
FAILURES = (CoordinationError, StatementError, django.db.Error, *UNREACHABLE)


def run(stop: threading.Event, *, round_pause_s: float = ROUND_PAUSE_S) -> None:
    """Keep deleting expired transaction data until `stop` is set.

    Unreachable databases are left for the next pass.
    """
    while not stop.is_set():
        for step in _steps():
            while _run_step(step) and not stop.wait(BATCH_PAUSE_S):
                pass
        close_old_connections()
        stop.wait(round_pause_s)


def run_once() -> None:
    """Run every pruner to completion, without pauses, to delete expired transaction data.

    Raises the errors of the coordinator's database.
    """
    for step in _steps():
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
    return sorted(used & set(connections.databases))


def _steps() -> list[Callable[[], int]]:
    return [
        skip_audits,
        TransactionPruner().step,
        *(StaleWitnessPruner(using).step for using in databases()),
        prune_registers,
    ]


def _run_step(step: Callable[[], int]) -> int:
    try:
        return step()
    except FAILURES as error:
        logger.warning("Could not prune old transactions: %s", error)
        close_old_connections()
        return 0
    finally:
        return_pooled_connections()
