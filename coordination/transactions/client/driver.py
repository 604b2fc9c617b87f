"""Take a transaction through its phases in the caller's process.

1. Enlist: `draft` collects the branches.
2. Start: `start` sets the deadline, and `supervise` runs the next two phases within it.
3. Begin: `plan` builds the coordinator's rows, and `begin` returns their insert.
4. Decide: `run_participants` collects votes, and `wait_decided` waits for those of workers.
5. Apply: `wait_until_visible` waits until this project's databases show the writes.
6. Callbacks: `take_callbacks` gives the hooks to the caller, or `defer` to a background thread.

`distributed_transaction` runs phases 2 to 6 with `commit` or `submit`. A block calls them one by
one, because its own databases vote between the participants and the decision.
"""

import logging
import secrets
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import AbstractContextManager
from functools import partial

from coordination import conf
from coordination.connections.django_db import atomic_blocks, database, guard_scopes
from coordination.connections.django_db.database import StatementError
from coordination.connections.django_db.transaction_events import DetachedCallbacks
from coordination.connections.thread_pools import require_no_event_loop
from coordination.consensus.core.reserved_names import PAXOS
from coordination.consensus.stores.backends import quorum
from coordination.exceptions import CoordinationError, InvalidArgument
from coordination.kernel import durations, transaction_ids
from coordination.kernel.durations import Seconds
from coordination.runtime import clock, deadlines
from coordination.security import encryption
from coordination.transactions import spans
from coordination.transactions.client import aio, group_commit, submission
from coordination.transactions.client.draft import Draft
from coordination.transactions.client.enlistment_rules import EnlistmentRules
from coordination.transactions.client.hook_runner import HookRunner, unapplied
from coordination.transactions.client.options import (
    TransactionOptions,
    occupies_worker,
)
from coordination.transactions.client.outcome_waiter import OutcomeWaiter
from coordination.transactions.client.supervision import Supervisor
from coordination.transactions.core.results import Returned
from coordination.transactions.core.types import (
    ROW_REGISTER,
    NewTransaction,
    Outcome,
    TransactionStatus,
)
from coordination.transactions.execution import action_runner
from coordination.transactions.messaging.outcome_mailbox import Decision, process_mailbox
from coordination.transactions.participants.commit_hooks import CommitHooks
from coordination.transactions.participants.effect_providers import (
    load_clients,
)
from coordination.transactions.stores.backends import identity, store
from coordination.transactions.stores.pending_begin import PendingBegin

logger = logging.getLogger(__name__)


class TransactionDriver:
    """The caller's side of one transaction, from its first branch to its last hook."""

    def __init__(self, rules: EnlistmentRules, *, outer_gid: str | None = None) -> None:
        """Create an empty transaction. A nested one passes the `outer_gid` that it joins."""
        process_mailbox()  # may import the Redis client, which must not count against the deadline
        load_clients()
        self.options = rules.options
        self._rules = rules
        self._node = conf.current().node
        self._deadline_ms = self.options.deadline_ms
        own_gid = _make_gid(self._node, self.options)
        self.gid = outer_gid or own_gid
        self.is_sent = False
        """Whether the transaction's rows may exist."""
        self._is_key_misused = False
        self._waiter = OutcomeWaiter(gid=own_gid, name=self.options.name)
        # A keyed transaction that is only handed over goes on, so that a retry can complete it.
        self._supervisor = Supervisor(
            waiter=self._waiter, aborts_if_interrupted=self.options.key is None
        )
        self._hooks = CommitHooks(own_gid)
        self._stored: NewTransaction | None = None
        self._runner: HookRunner | None = None
        self.draft = Draft(
            self.gid, rules, waiter=self._waiter, result_deadline=self._result_deadline
        )

    # Phase 2: start

    def check_can_begin(self) -> None:
        """Raise InvalidArgument if the draft is closed, or its rows could not be committed."""
        self.draft.require_open()
        self._rules.check_database(
            conf.current().transactions.using, f"transaction {self.options.name!r}"
        )

    def start(self, deadline_ms: int | None = None) -> None:
        """Start the deadline, which is by default that of the options."""
        self._deadline_ms = deadline_ms or self.options.deadline_ms
        self._supervisor.start(self._deadline_ms)

    def span(self, *, waits: bool = False) -> AbstractContextManager[object]:
        """Return the tracing span of the caller."""
        return spans.caller_span(self.gid, self.options.name, self.options.protocol, waits=waits)

    def supervise[T](self, call: Callable[[], T]) -> T:
        """Run `call` within the deadline. Abort the transaction if it is late or interrupted."""
        return self._supervisor.run(call)

    def abort_if_interrupted(self) -> None:
        """Let an interruption abort the transaction even if it has an idempotency key."""
        self._supervisor.aborts_if_interrupted = True

    # Phase 3: begin

    def plan(self, *, prepares_all: bool = False) -> NewTransaction:
        """Return the rows to store for the draft. See `Draft.branches`."""
        if self.options.register == PAXOS:
            # Even an abort needs the quorum, so prepared branches would keep their row locks.
            quorum().require_bootstrap()
        branches = self.draft.branches(prepares_all=prepares_all)
        inline_only = all(branch.inline for branch in branches)
        return NewTransaction(
            gid=self.gid,
            name=self.options.name,
            protocol=self.draft.protocol,
            node=self._node,
            key=self.options.key,
            digest=""
            if self.options.key is None
            else self.draft.digest(with_arguments=encryption.current_key_id() is None),
            deadline_ms=self._deadline_ms,
            resend_after_ms=conf.current().transactions.resend_after_ms,
            mailbox="" if inline_only else process_mailbox().address,
            then_signature=self.options.then,
            branches=branches,
            by=identity(),
            register=self.options.register,
            period=None if self.options.register == ROW_REGISTER else store().today(),
            local=self._waiter.local,
        )

    def begin(self, new: NewTransaction) -> PendingBegin:
        """Take responsibility for the outcome of `new`, and return the insert of its rows."""
        self._waiter.quorum = new.quorum
        self._supervisor.new = self._stored = new
        self.is_sent = True
        return PendingBegin(new)

    def abandon(self) -> None:
        """Stop supervising a transaction whose rows could not be inserted."""
        self._supervisor.new = None

    # Phase 4: decide

    def run_participants(self, begin: PendingBegin) -> None:
        """Insert the rows, message the workers and run the inline participants."""
        result = self._hooks.collect(partial(submission.submit, begin))
        self._waiter.status = result.status
        self._waiter.abort_reason = result.abort_reason

    def record_status(self, status: TransactionStatus | None) -> None:
        """Note the coordinator's reply to votes that the caller has cast itself."""
        self._waiter.status = status

    def record_commit_in_place(self, returned: Mapping[int, Returned]) -> None:
        """Note the results of steps that ran without a coordinator, as in a `TestCase`."""
        self._waiter.local.returned.update(returned)
        self._waiter.status = TransactionStatus(outcome=Outcome.COMMITTED)
        self.is_sent = True

    @property
    def outcome(self) -> Outcome | None:
        """Return the outcome if it is already known, without any I/O."""
        decision = self._waiter.known_decision()
        return None if decision is None else decision.outcome

    def wait_decided(self) -> None:
        """Wait until `outcome` is known, or the deadline passes."""
        self._waiter.seen = self._waiter.wait_decided(self._supervisor.due)

    def require_committed(self) -> None:
        """Raise TransactionAborted after an abort, or OutcomeUnknown without an outcome."""
        self._waiter.require_committed(None)

    def abort(self, reason: str) -> None:
        """Abort the transaction unless it is decided, and finish its inline branches."""
        self._supervisor.abort_because(reason)

    def interrupt(self, error: BaseException) -> None:
        """Abort the transaction of a caller that `error` has interrupted outside `supervise`."""
        self._supervisor.abort(error)

    async def ainterrupt(self, error: BaseException) -> None:
        """Async version of `interrupt`."""
        await self._supervisor.aabort(error)

    # Phase 5: apply

    def record_applied(self, seqs: Iterable[int]) -> None:
        """Note that the commits of these branches are visible."""
        self._hooks.applied.update(seqs)

    @property
    def pending_databases(self) -> tuple[str, ...]:
        """Return the databases in which the decided commit may not be visible yet."""
        if self._stored is None or self.outcome is not Outcome.COMMITTED:
            return ()
        return tuple(sorted({branch.using for branch in unapplied(self._stored, self._hooks)}))

    def wait_until_visible(self) -> Outcome | None:
        """Return the outcome for the callbacks, or None if it is pending at the time limit."""
        if self._stored is None:
            return Outcome.ABORTED
        if self.outcome is Outcome.COMMITTED and not unapplied(self._stored, self._hooks):
            return Outcome.COMMITTED
        return self._hook_runner.wait(until=self._supervisor.due + deadlines.CLEANUP_S / 2)

    def require_whole(self) -> None:
        """Raise OutcomeUnknown if `wait_until_visible` found that a database lost its part."""
        if self._runner is not None:
            self._runner.require_whole()

    # Phase 6: callbacks

    def take_callbacks(self) -> DetachedCallbacks:
        """Remove and return the callbacks of the inline participants."""
        return self._hooks.take()

    def defer(self, callbacks: DetachedCallbacks, *, may_commit: bool = True) -> None:
        """Leave `callbacks`, followed by the participants', to the background thread.

        If the transaction cannot commit, end them here as after a rollback.
        """
        self._hooks.add(0, callbacks)
        if may_commit and self._stored is not None:
            self._hook_runner.defer()
        else:
            self._hooks.run(committed=False)

    # The phases in order, for a transaction that has only the draft's branches

    def submit(self) -> None:
        """Run the phases without waiting for workers."""
        self.draft.require_open()
        self.start()
        self._run(self._submit)

    async def asubmit(self) -> None:
        """Async version of `submit`."""
        self.draft.require_open()
        self.start()
        await self._arun(self._supervisor.run_in_thread(self._submit))

    def commit(self) -> None:
        """Run the phases that `submit` has not run. Raise unless the transaction commits."""
        if self.draft.is_open:
            self.start()
            with self.span(waits=True):
                self._waiter.require_committed(self._run(self._send_and_wait))
        elif self.is_sent:
            self.supervise(self.wait_decided)
            self.require_committed()

    async def acommit(self) -> None:
        """Async version of `commit`."""
        if self.draft.is_open:
            self.start()
            with self.span(waits=True):
                await self._waiter.arequire_committed(await self._arun(self._asend_and_wait()))
        elif self.is_sent:
            wait = self._waiter.await_decided(self._supervisor.due)
            await self._waiter.arequire_committed(await self._supervisor.arun(wait))

    def cancel(self, reason: str) -> Outcome | None:
        """Close the draft, propose an abort, and return the outcome if there is one."""
        self.draft.close()
        if not self.is_sent:
            return None
        until = clock.monotonic() + self._deadline_ms / 1000 + deadlines.CLEANUP_S
        cancel = partial(action_runner.cancel, self.gid, reason=reason)
        try:
            status = deadlines.run(cancel, until=until)
        finally:
            database.drain()
        return status.outcome if status is not None else None

    def result(self, until: str, wait: Seconds) -> str:
        """Wait until the transaction is "decided" or "applied", and return its outcome."""
        due = self._wait_deadline(wait)
        # The snapshot of the caller's own database transaction might never show the decision.
        with atomic_blocks.outside_transaction(store().using):
            return self._waiter.result(until, due)

    async def aresult(self, until: str, wait: Seconds) -> str:
        """Async version of `result`."""
        return await self._waiter.aresult(until, self._wait_deadline(wait))

    # Internals

    def _result_deadline(self, wait: Seconds) -> float:
        """Like `_wait_deadline`. Only submitting shows that a key stands for these steps."""
        due = self._wait_deadline(wait)
        if not self.is_sent or self._is_key_misused:
            raise self._waiter.not_submitted_error()
        return due

    def _run[T](self, call: Callable[[], T]) -> T:
        """Run `call`, which submits the transaction, and then the inline participants' hooks."""
        try:
            return self.supervise(call)
        finally:
            if self._hooks.by_branch:
                self._settle_hooks()

    async def _arun[T](self, call: Awaitable[T]) -> T:
        """Async version of `_run`."""
        try:
            return await self._supervisor.arun(call)
        finally:
            if self._hooks.by_branch:
                await aio.clean_up(self._settle_hooks)

    def _settle_hooks(self) -> None:
        outcome = None
        try:
            outcome = self.wait_until_visible()
        finally:
            if outcome is None:
                self._hook_runner.defer()
        if outcome is not None:
            self._hooks.run(committed=outcome is Outcome.COMMITTED)

    @property
    def _hook_runner(self) -> HookRunner:
        assert self._stored is not None
        if self._runner is None or self._runner.new is not self._stored:  # `submit` can be retried
            self._runner = HookRunner(new=self._stored, waiter=self._waiter, hooks=self._hooks)
        return self._runner

    def _wait_deadline(self, wait: Seconds) -> float:
        """Return the monotonic time at which a wait for the result ends. Raises InvalidArgument."""
        self._rules.check_wait()
        wait_s = durations.to_ms(wait, what="wait", zero=True) / 1000
        if not self.is_sent and self.options.key is None:
            raise self._waiter.not_submitted_error()
        return clock.monotonic() + wait_s

    def _send_and_wait(self) -> Decision | None:
        due = self._supervisor.due
        if all(enlistment.inline for enlistment in self.draft.enlistments):
            self._send()
            return self._waiter.wait_decided(due)
        return self._waiter.submit_and_wait(self._send, due)

    async def _asend_and_wait(self) -> Decision | None:
        """Async version of `_send_and_wait`. It does not occupy a thread while it waits."""
        due, send = self._supervisor.due, partial(self._supervisor.run_in_thread, self._send)
        if all(enlistment.inline for enlistment in self.draft.enlistments):
            await send()
            return await self._waiter.await_decided(due)
        return await self._waiter.asubmit_and_wait(send, due)

    def _submit(self) -> None:
        self._waiter.local.frees_thread = occupies_worker()
        with self.span():
            self._send()

    def _send(self) -> None:
        require_no_event_loop("submit()", "`async with`, or await asubmit(),")
        self.check_can_begin()
        # The commit of an inline participant checks the locks itself, and more exactly.
        guard_scopes.require_held(may_have_lapsed=self.draft.has_only_inline_participants)
        if not self.draft.has_branches:
            raise InvalidArgument(
                f"transaction {self.options.name!r} is empty: enlist participants first."
            )
        try:
            self._store_and_run(self.begin(self.plan()))
        except StatementError as error:
            raise action_runner.as_store_unavailable(
                store().using, f"begin {self.options.name!r}", error
            ) from error

    def _store_and_run(self, begin: PendingBegin) -> None:
        new = begin.new
        if group_commit.is_eligible(new):
            group_commit.begin(new)
            self.draft.close()
            return
        if new.key is not None and not self._begin_keyed(begin):
            return
        try:
            self.run_participants(begin)
        except CoordinationError as error:
            if begin.result is None:
                raise
            # The transaction is stored and may still commit, so "not applied" would be wrong.
            logger.warning("Workers will continue transaction %s: %s", self.gid, error)
        finally:
            if begin.result is not None:
                self.draft.close()

    def _begin_keyed(self, begin: PendingBegin) -> bool:
        """Wait until a transaction with an idempotency key is stored. Return whether it is new.

        Raises InvalidArgument if the key was already used with other branches or arguments.
        """
        new, result = begin.new, begin.wait()
        self.draft.close()
        self._waiter.notified_by_mailbox = result.created
        self._supervisor.is_creator = result.created
        if not result.created:
            if not self._is_same_work(new, result.digest):
                self._is_key_misused = True
                raise InvalidArgument(
                    f"key {self.options.key!r} of transaction {self.options.name!r} was used "
                    "with other branches or arguments. An idempotency key identifies one set of "
                    "participants and arguments, so use a different key for different work.",
                    name=self.options.name,
                )
            self._waiter.status = TransactionStatus(outcome=result.outcome, reason=result.reason)
        return result.created

    def _is_same_work(self, new: NewTransaction, stored_digest: str) -> bool:
        """Return whether `new` has the same branches and arguments as the stored transaction.

        The two share an idempotency key. Raises DecryptionFailed if the stored arguments cannot be
        decrypted.
        """
        if stored_digest != self.draft.digest(with_arguments=False):
            return stored_digest == self.draft.digest(with_arguments=True)
        stored = store().arguments(new.gid, [branch.seq for branch in new.branches])
        return all(args == new.branches[seq - 1].args for seq, args in stored.items())


def _make_gid(node: str, options: TransactionOptions) -> str:
    if options.key is not None:
        return transaction_ids.keyed_gid(node, options.name, options.key)
    return transaction_ids.make_gid(node, clock.time_ns() // 1_000_000_000, secrets.token_bytes(8))
