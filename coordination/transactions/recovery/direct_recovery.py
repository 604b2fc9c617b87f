"""Advances a transaction in the operator's own process, because no other may be running.

It decides what is due, and commits or rolls back this node's prepared branches. A participant's
code may take any time, so that is left to the workers and the sweeper.
"""

import logging
from contextlib import ExitStack

from django.db import connections

from coordination import conf
from coordination.base.celery_api import routing
from coordination.connections.django_db import atomic_blocks
from coordination.transactions.core.engine import SendPhase, step
from coordination.transactions.core.types import BranchSnapshot, Phase, TransactionSnapshot
from coordination.transactions.errors import InDoubt
from coordination.transactions.execution import action_runner, completion
from coordination.transactions.execution.action_runner import BROKER, BROKER_RETRIES
from coordination.transactions.recovery import dead_callers, orphans
from coordination.transactions.stores.backends import store

logger = logging.getLogger(__name__)


def advance(gid: str) -> None:
    """Do all that needs no worker, and request the rest. Call it outside a transaction."""
    store().make_due(gid)
    for snapshot in store().snapshots([gid]):
        own = [branch for branch in snapshot.branches if _needs_no_worker(branch)]
        with ExitStack() as stack:
            for using in {branch.using for branch in own}:
                stack.enter_context(atomic_blocks.outside_transaction(using))
            if snapshot.ended:
                _finish_leftovers(own)
                continue
            try:
                _advance_unfinished(gid)
            except InDoubt as error:  # its register is unreachable
                logger.warning("Could not advance transaction %s: %s", gid, error)


def _finish_leftovers(branches: list[BranchSnapshot]) -> None:
    """Finish the branches that a failover or a late attempt has left prepared after the end."""
    for using in {branch.using for branch in branches}.intersection(orphans.aliases()):
        orphans.sweep_database(using)


def _advance_unfinished(gid: str) -> None:
    dead_callers.abort_if_dead(gid)
    tried: set[int] = set()
    while any(_run_round(snapshot, tried) for snapshot in store().snapshots([gid])):
        pass
    if routing.can_reach_workers():  # otherwise the sweeper runs the rest, which is due now
        action_runner.advance(gid, resend=True)


def _run_round(snapshot: TransactionSnapshot, tried: set[int]) -> bool:
    """Do what is due, and add the branches to `tried`. Return whether more may be due now."""
    if snapshot.outcome is None:
        actions = action_runner.due_actions(snapshot)
        return any(due.run() for due in actions if due.server not in (BROKER, BROKER_RETRIES))
    effects = set(step(snapshot))
    due = [branch for branch in snapshot.branches if SendPhase(Phase.FINISH, branch.seq) in effects]
    seqs = {branch.seq for branch in due if _needs_no_worker(branch)} - tried
    if not seqs:
        return False
    tried.update(seqs)
    works = [work for work in store().claim(snapshot.gid, sorted(seqs)) if work.actual is None]
    completion.finish_and_record(works, snapshot.outcome)
    return True


def _needs_no_worker(branch: BranchSnapshot) -> bool:
    if branch.is_of_block:  # also its database that cannot prepare, for which the others wait
        return branch.node == conf.current().node and branch.using in connections
    return action_runner.can_finish_locally(branch)
