"""Prepare, commit and cancel a participant's branches directly, for the contract tests.

No rows are created in the coordinator's tables. This is still a real code path: a worker also runs
a branch without those rows when another project began the transaction.
"""

import json
import secrets
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Any

from coordination import conf
from coordination.kernel.transaction_ids import make_gid
from coordination.runtime import clock
from coordination.transactions.core import results
from coordination.transactions.core.types import (
    BranchBallot,
    BranchResult,
    BranchWork,
    Form,
    Outcome,
    Vote,
)
from coordination.transactions.errors import RETRYABLE, AttemptMayBeRunning
from coordination.transactions.execution import action_runner, completion
from coordination.transactions.participants import branch_plan
from coordination.transactions.participants.branch_plan import Enlistment

REMAINING_MS = 30_000
RETRY_DELAY_S = 0.05


@dataclass(slots=True)
class DrivenBranch:
    """A transaction branch that a test prepares, commits or cancels by calling it directly.

    `open` is true while the branch is unfinished, so that the test's cleanup must cancel it.
    """

    work: BranchWork
    retry_timeout_s: float
    """The seconds for which a prepare, commit or cancel is retried while it reports that the branch
    is busy or in doubt.
    """
    open: bool = False

    def prepare(self, *, remaining_ms: int = REMAINING_MS) -> BranchBallot:
        """Prepare the branch and return its vote."""
        self.open = True
        ballot = self._retry(
            lambda work: action_runner.prepare_branch(replace(work, remaining_ms=remaining_ms))
        )
        if ballot.vote is not Vote.NO and ballot.returned is not None:
            self.work = replace(self.work, returned=ballot.returned)
        return ballot

    def result(self) -> Any:
        """Return what the participant returned when it prepared. Raises ResultUnavailable."""
        return results.decode(self.work.returned, step=self.work.participant)

    def commit(self) -> BranchResult:
        """Commit the branch and return the result."""
        return self._finish(Outcome.COMMITTED)

    def cancel(self) -> BranchResult:
        """Cancel the branch and return the result."""
        return self._finish(Outcome.ABORTED)

    def _finish(self, outcome: Outcome) -> BranchResult:
        result = self._retry(lambda work: completion.finish_branch(work, outcome))
        self.open = False
        return result

    def _retry[T](self, step: Callable[[BranchWork], T]) -> T:
        """Retry a step while it raises a temporary error, as workers and the sweeper do."""
        until = clock.monotonic() + self.retry_timeout_s
        while True:
            try:
                return step(self.work)
            except RETRYABLE as error:
                # Concord's own wait for a killed attempt is not the participant's failure.
                wait_s = error.retry_ms / 1000 if isinstance(error, AttemptMayBeRunning) else 0
                if clock.monotonic() > until + wait_s:
                    raise AssertionError(
                        f"{self.work.participant} still failed after {self.retry_timeout_s:g} s of "
                        f"retries: {type(error).__name__}: {error}"
                    ) from error
                time.sleep(RETRY_DELAY_S)


@dataclass(slots=True)
class BranchDriver:
    """Creates the branches of one participant, and cancels those that a test leaves open."""

    participant: str
    retry_timeout_s: float
    branches: list[DrivenBranch] = field(default_factory=list)

    def enlisted(self, args: Mapping[str, Any]) -> Enlistment:
        """Look up the participant and its database for these arguments, as `enlist` does.

        Raises the same errors as `enlist`.
        """
        return branch_plan.make_enlistment(self.participant, args)

    def branch(self, args: Mapping[str, Any]) -> DrivenBranch:
        """Return a new branch that has not been prepared."""
        enlisted = self.enlisted(args)
        work = BranchWork(
            gid=make_gid(
                conf.current().node, clock.time_ns() // 1_000_000_000, secrets.token_bytes(8)
            ),
            seq=1,
            participant=enlisted.participant,
            using=enlisted.using,
            mode=enlisted.mode,
            form=Form.PREPARE if enlisted.undoable else Form.PIVOT,
            args=json.loads(enlisted.args_json),
            remaining_ms=REMAINING_MS,
        )
        branch = DrivenBranch(work, self.retry_timeout_s)
        self.branches.append(branch)
        return branch

    def clean_up(self) -> None:
        """Cancel the branches that are still open, so that no lock outlives its test."""
        for branch in self.branches:
            if branch.open:
                with suppress(Exception):
                    completion.finish_branch(branch.work, Outcome.ABORTED)
