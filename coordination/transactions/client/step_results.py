"""Read a step's result for the caller: from memory if it ran here, and otherwise from its row."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

from coordination.connections.django_db import atomic_blocks, database
from coordination.connections.thread_pools import require_no_event_loop
from coordination.exceptions import InvalidArgument, ResultUnavailable
from coordination.kernel.durations import Seconds
from coordination.runtime.deadlines import CLEANUP_S
from coordination.transactions.client.outcome_waiter import OutcomeWaiter
from coordination.transactions.core import results
from coordination.transactions.core.results import ItemPath
from coordination.transactions.core.types import Mode, Outcome
from coordination.transactions.participants.branch_plan import Enlistment
from coordination.transactions.stores.backends import store
from coordination.transactions.stores.encrypted_values import decrypt_result


@dataclass(slots=True, kw_only=True)
class StepReader:
    """Connects a `Step` with its transaction."""

    number: int
    enlistment: Enlistment
    enlisted: Sequence[Enlistment]
    """The transaction's own list, which a rollback to a savepoint truncates."""
    waiter: OutcomeWaiter
    deadline_of: Callable[[Seconds], float]

    def require_enlisted(self) -> None:
        """Raise InvalidArgument if the step's `enlist` call was undone."""
        if not any(enlistment is self.enlistment for enlistment in self.enlisted):
            raise InvalidArgument(
                f"The enlistment of {self._label} was rolled back with its savepoint, so it has no "
                "result. Enlist it again.",
                name=self.enlistment.participant,
            )

    def read(self, item: ItemPath, wait: Seconds) -> Any:
        """Wait for the commit and for the step's result, and return its `item`."""
        self.require_enlisted()
        due = self.deadline_of(wait)
        if not self._is_known():
            require_no_event_loop("result()", "await aresult()")
            with atomic_blocks.outside_transaction(store().using):
                self.waiter.require_committed(self.waiter.wait_decided(due, overtime_s=CLEANUP_S))
                self.waiter.wait_for(self._poll, due)
        return self._decode(item)

    async def aread(self, item: ItemPath, wait: Seconds) -> Any:
        """Async version of `read`."""
        self.require_enlisted()
        due = self.deadline_of(wait)
        if not self._is_known():
            decision = await self.waiter.await_decided(due, overtime_s=CLEANUP_S)
            await self.waiter.arequire_committed(decision)
            await self.waiter.await_for(self._poll, due)
        return self._decode(item)

    @property
    def _label(self) -> str:
        return f"step {self.number} ({self.enlistment.participant})"

    def _is_known(self) -> bool:
        decision = self.waiter.known_decision()
        is_committed = decision is not None and decision.outcome is Outcome.COMMITTED
        return is_committed and self.number in self.waiter.local.returned

    def _decode(self, item: ItemPath) -> Any:
        returned = self.waiter.local.returned.get(self.number)
        return results.decode(returned, step=self._label, item=item)

    def _poll(self) -> bool | None:
        """Load the result. Return True, or None while it may still be recorded."""
        gid = self.waiter.gid
        try:
            row = store().results(gid).get(self.number)
        except (database.StatementError, *database.UNREACHABLE):
            return None
        if row is None:
            raise ResultUnavailable(
                f"The result of {self._label} was deleted after the retention period of {gid}."
            )
        returned = decrypt_result(gid, self.number, row.stored)
        if returned is None and not row.is_finished:
            return None
        if returned is not None or row.mode == Mode.HTTP:  # a service need not send a result
            self.waiter.local.returned[self.number] = returned or {}
        return True
