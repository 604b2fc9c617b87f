"""Run a transaction's `on_commit` hooks, and release its locks, once the databases show its writes.

The caller does so if it can wait that long. Otherwise a background thread does.
"""

import logging
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

from django.db import connections

from coordination import runtime
from coordination.connections.django_db import atomic_blocks, tenants
from coordination.exceptions import CoordinationError
from coordination.runtime import clock, deadlines
from coordination.transactions.branches import witness_rows, xa
from coordination.transactions.client.outcome_waiter import OutcomeWaiter
from coordination.transactions.core import block_order, saga_progress
from coordination.transactions.core.types import NewBranch, NewTransaction, Outcome
from coordination.transactions.errors import RETRYABLE, lost_part_error
from coordination.transactions.participants.commit_hooks import CommitHooks
from coordination.transactions.stores.backends import store

logger = logging.getLogger(__name__)

RETRY_PAUSE_S = 0.1
ATTEMPT_S = 5.0


@dataclass(slots=True, kw_only=True, eq=False)
class HookRunner:
    """Waits until one transaction is aborted, or committed in this project's databases."""

    new: NewTransaction
    waiter: OutcomeWaiter
    hooks: CommitHooks
    lost_database: str | None = None
    """A database whose prepared branch was rolled back against the outcome."""

    def wait(self, *, until: float) -> Outcome | None:
        """Repeat `poll` until the monotonic time `until`, unless the transaction is undecided."""
        return deadlines.run(self._wait, until=until)

    def require_whole(self) -> None:
        """Raise OutcomeUnknown if a database has lost its part of the commit."""
        if self.lost_database is not None:
            raise lost_part_error(self.new.name, self.new.gid, self.lost_database)

    def defer(self) -> None:
        """Leave the callbacks to the background thread."""
        defer(self.hooks, self._poll_unless_lost)

    def _poll_unless_lost(self) -> Outcome | None:
        return self.poll() or (Outcome.ABORTED if self._is_lost() else None)

    def poll(self) -> Outcome | None:
        """Commit the branches that are still prepared. Return the outcome if none is left."""
        decision = self.waiter.known_decision() or self.waiter.poll()
        if decision is None:
            return None
        if decision.outcome is Outcome.ABORTED:
            return decision.outcome
        for stage in self._stages():
            was_reached = [self._try_apply(branch) for branch in stage]
            if not all(was_reached):
                break
        if self.lost_database is not None:
            return Outcome.ABORTED  # as far as the hooks are concerned
        return None if unapplied(self.new, self.hooks) else decision.outcome

    def _stages(self) -> list[list[NewBranch]]:
        """Return the unapplied branches in groups. Only a block has more than one."""
        pending = {branch.seq: branch for branch in unapplied(self.new, self.hooks)}
        if not any(branch.is_of_block for branch in pending.values()):
            return [[*pending.values()]]
        stages = block_order.stages(saga_progress.after_begin(self.new))
        return [[pending[b.seq] for b in stage if b.seq in pending] for stage in stages]

    def _try_apply(self, branch: NewBranch) -> bool:
        try:
            self._apply(branch)
        except (CoordinationError, *RETRYABLE):
            return False
        return True

    def _apply(self, branch: NewBranch) -> None:
        work = self.new.first_attempt(branch)
        with atomic_blocks.outside_transaction(work.using):
            if witness_rows.is_prepared(work.using, work.branch_gid):
                xa.finish(work, Outcome.COMMITTED)  # the sweeper records the result
            # A participant may have written nothing, but a block's branch always has a witness.
            if (
                branch.is_of_block
                and witness_rows.read(work.using, work.branch_gid) != witness_rows.COMMITTED
            ):
                self.lost_database = work.using
                return
        self.hooks.applied.add(branch.seq)

    def _is_lost(self) -> bool:
        """Return whether the coordinator has lost the transaction, which then has no outcome."""
        with suppress(*RETRYABLE):
            return self.waiter.known_decision() is None and store().status(self.new.gid) is None
        return False

    def _wait(self) -> Outcome | None:
        while (outcome := self.poll()) is None:
            if self.waiter.known_decision() is None or deadlines.is_over():
                break
            time.sleep(RETRY_PAUSE_S)
        return outcome


def unapplied(new: NewTransaction, hooks: CommitHooks) -> list[NewBranch]:
    """Return the branches in this project's databases that may still be prepared."""
    local = filter(new.is_prepared_locally, new.branches)
    return [branch for branch in local if branch.seq not in hooks.applied]


def defer(hooks: CommitHooks, poll: Callable[[], Outcome | None]) -> None:
    """Call `poll` in the background until it returns an outcome, and then run the callbacks."""
    hooks.leave_thread()
    _background.add(_Deferred(hooks, poll, tenants.current()))


def warn_if_pending(gid: str, pending: Sequence[str]) -> None:
    """Log the databases that have not applied a block's commit, if there are any."""
    if pending:
        logger.warning(
            "Transaction %s is committed, but not yet applied in %s. Its on_commit hooks wait for "
            "that.",
            gid,
            ", ".join(pending),
        )


@dataclass(frozen=True, slots=True, eq=False)
class _Deferred:
    hooks: CommitHooks
    poll: Callable[[], Outcome | None]
    tenant: tenants.Tenants


class _BackgroundHooks:
    """The thread that waits for the transactions whose callers have returned."""

    def __init__(self) -> None:
        self._reset()
        self._thread = runtime.BackgroundThread(
            "concord-commit-hooks", self._run, has_work=self._has_work
        )
        runtime.register(after_fork=self._reset)

    def _reset(self) -> None:
        self._runners: list[_Deferred] = []

    def add(self, runner: _Deferred) -> None:
        runtime.check_fork()
        self._runners.append(runner)
        self._thread.start()

    def _has_work(self) -> bool:
        return bool(self._runners)

    def _run(self) -> None:
        while not self._thread.should_stop() and self._runners:
            for runner in list(self._runners):
                try:
                    self._try(runner)
                except Exception:
                    logger.exception(
                        "Could not read the outcome of transaction %s.", runner.hooks.gid
                    )
            time.sleep(RETRY_PAUSE_S)
        connections.close_all()

    def _try(self, runner: _Deferred) -> None:
        outcome = deadlines.run(runner.poll, until=clock.monotonic() + ATTEMPT_S)
        if outcome is None:
            return
        self._runners.remove(runner)
        # A hook may wait for a lock that a later transaction in the list has to release.
        run = partial(_run_hooks, runner, committed=outcome is Outcome.COMMITTED)
        runtime.start_thread(run, "concord-commit-hook")


def _run_hooks(runner: _Deferred, *, committed: bool) -> None:
    try:
        with tenants.activated(runner.tenant):
            runner.hooks.run_and_log(committed=committed)
    finally:
        connections.close_all()


_background = _BackgroundHooks()
