"""The public API: `distributed_transaction` builds, submits, waits for and cancels a
transaction.
"""

import logging
import secrets
from collections.abc import Awaitable, Callable, Collection, Iterable
from functools import partial
from types import TracebackType
from typing import Any, Literal, Never, NoReturn, Self, TypeVar

from celery import Signature, Task

from coordination import conf
from coordination.connections.django_db import atomic_blocks
from coordination.connections.django_db.database import StatementError
from coordination.connections.thread_pools import require_no_event_loop
from coordination.consensus.core.reserved_names import PAXOS
from coordination.consensus.stores.backends import quorum
from coordination.exceptions import CoordinationError, InvalidArgument, InvalidName
from coordination.kernel import durations, names, transaction_ids
from coordination.kernel.durations import Seconds
from coordination.kernel.names import Name
from coordination.kernel.text_sanitizer import note_text
from coordination.runtime import clock, deadlines
from coordination.security import encryption
from coordination.transactions import spans
from coordination.transactions.branches.nested_enlistment import BRANCHES_MAX
from coordination.transactions.client import aio, group_commit, submission
from coordination.transactions.client.enlisting import Enlisting
from coordination.transactions.client.hook_runner import HookRunner
from coordination.transactions.client.options import (
    check_not_in_worker,
    check_option_names,
    check_outside_atomic,
    parse_protocol,
    parse_until,
    resolve_register,
    serialize_continuation,
    validate_key,
    validate_wait,
)
from coordination.transactions.client.outcome_waiter import OutcomeWaiter
from coordination.transactions.client.step_results import StepReader
from coordination.transactions.client.stray_writes import WriteWatch
from coordination.transactions.client.supervision import Supervisor, is_interruption
from coordination.transactions.core.results import ItemPath
from coordination.transactions.core.saga_order import Rank, SagaOrder, last_resource_ranks
from coordination.transactions.core.steps import Step, StepItem, extract_steps
from coordination.transactions.core.types import (
    ROW_REGISTER,
    NewTransaction,
    Protocol,
    ProtocolName,
    TransactionStatus,
)
from coordination.transactions.execution import action_runner
from coordination.transactions.messaging.outcome_mailbox import Decision, process_mailbox
from coordination.transactions.participants import branch_plan, capacity_holds, context
from coordination.transactions.participants.branch_plan import Enlistment
from coordination.transactions.participants.commit_hooks import CommitHooks
from coordination.transactions.participants.context import Context
from coordination.transactions.participants.effect_providers import (
    COUNTER,
    QUEUE,
    CounterLike,
    QueueLike,
    StagedEffects,
    load_clients,
    provider_of,
)
from coordination.transactions.participants.registry import find
from coordination.transactions.stores.backends import identity, store
from coordination.transactions.stores.pending_begin import PendingBegin

logger = logging.getLogger(__name__)

T = TypeVar("T")
Until = Literal["decided", "applied"]


class DistributedTransaction(Enlisting):
    """A transaction that is being built, or has been submitted. Use `distributed_transaction`."""

    def __init__(
        self,
        name: Name,
        *,
        protocol: str = "2pc",
        deadline: Seconds,
        key: Name | None = None,
        wait: bool = True,
        then: "Signature[Any] | Task[..., Any] | None" = None,
        register: str | None = None,
    ) -> None:
        settings = conf.current()
        self.name = names.validate_name(name, what="transaction name")
        self._protocol = parse_protocol(protocol)
        self._deadline_ms = durations.to_ms(deadline, what="deadline")
        self._key = validate_key(key)
        self._wait = validate_wait(wait)
        self._then = serialize_continuation(then)
        self._register = resolve_register(register, self._protocol)
        process_mailbox()  # may import the Redis client, which must not count against the deadline
        load_clients()
        self._node = settings.node
        self._enlisted: list[Enlistment] = []
        self._open = True
        self._sent = False
        self._is_key_misused = False
        self.gid = (
            transaction_ids.make_gid(
                self._node, clock.time_ns() // 1_000_000_000, secrets.token_bytes(8)
            )
            if self._key is None
            else transaction_ids.keyed_gid(self._node, self.name, self._key)
        )
        self._waiter = OutcomeWaiter(gid=self.gid, name=self.name)
        # A keyed transaction that is only handed over goes on, so that a retry can complete it.
        self._supervisor = Supervisor(waiter=self._waiter, aborts_if_interrupted=self._key is None)
        self._hooks = CommitHooks(self.gid)
        self._stored: NewTransaction | None = None
        self._write_watch: WriteWatch | None = None
        self._effects = StagedEffects(self.gid, check=self._check_effect)
        self._order = SagaOrder(self.gid) if self._protocol is Protocol.SAGA else None

    def __repr__(self) -> str:
        return f"<Transaction {self.name} {self.gid}>"

    # Building

    def _enlist(
        self, participant: str, args: dict[str, Any], *, after: Iterable[Step] | None, pivot: bool
    ) -> Step:
        self._require_open()
        enlistment = self._make_enlistment(participant, args)
        predecessors = branch_plan.predecessors(enlistment, self._order, after, pivot=pivot)
        if self._order is None:
            self._check_last_resource(enlistment)
        if enlistment in self._enlisted:
            raise InvalidArgument(
                f"participant {participant!r} is already enlisted with these arguments. "
                "To run it again in this transaction, enlist it with different arguments.",
                name=participant,
            )
        self._check_branch_limit(1)
        if self._wait and not enlistment.inline:
            self._check_not_in_worker(participant)
        self._check_outside_atomic(enlistment.using, f"participant {participant!r}")
        self._enlisted.append(enlistment)
        if self._order is not None:
            self._order.add(predecessors, pivot=pivot)
        reader = StepReader(
            number=len(self._enlisted),
            enlistment=enlistment,
            enlisted=self._enlisted,
            waiter=self._waiter,
            deadline_of=self._result_deadline,
        )
        return Step(self.gid, reader.number, _source=reader)

    def publish(
        self, queue: Name | QueueLike, body: Any, *, using: str | None = None, **options: Any
    ) -> str:
        """Publish a message if and only if this transaction commits, and return the message's id.

        `options` are those of `Queue.publish`: `headers`, `priority`, `delay`, `eta`, `group`,
        `dedup_id` and `expires`. Delays and expiry count from the commit. If the queue is full or
        paused when the branch prepares, the transaction aborts; once prepared, the message is
        published.

        Raises the same errors as `Queue.publish` for bad input. Nothing is sent before `submit`.
        """
        self._require_open()
        options["using"] = using
        message_id: str = self._stage(QUEUE, queue, body, options)
        return message_id

    def add(self, counter: Name | CounterLike, amount: int = 1, **options: Any) -> None:
        """Add to a counter if and only if this transaction commits. Repeated calls are summed.

        `options` are those of `coordination.counter()`. The transaction aborts if this amount,
        together with the amounts of other open transactions, could take the counter past its
        minimum or maximum. Once the counter's branch has prepared, those bounds can no longer
        reject the amount.

        Raises the same errors as `Counter.add` for bad input. Nothing is sent before `submit`.
        """
        self._require_open()
        self._stage(COUNTER, counter, amount, options)

    def submit(self) -> str:
        """Store and start the transaction, and return its gid without waiting for workers.

        The branches that run in the caller's process (inline) run before this returns. After
        OutcomeUnknown, a transaction with a `key` can safely be submitted again.

        Raises InvalidArgument inside `atomic()`, if the transaction is empty or closed, or if its
        key was used with other arguments. Raises StoreUnavailable or OutcomeUnknown if the
        coordinator's database fails.
        """
        self._require_open()
        self._supervisor.start(self._deadline_ms)
        self._run(self._submit)
        return self.gid

    def cancel(self, reason: str = "cancelled by its caller") -> str | None:
        """Abort the transaction unless it is already decided, and return its outcome.

        Return None if the transaction was not submitted, or if it may be too late to abort.

        Some participants decide the outcome by their own commit: a transaction's only participant,
        a last resource (a participant that cannot be undone) and a saga's pivot. While the
        transaction waits for one of these, that commit may already have happened. `cancel` then
        returns None; call `result` to learn the outcome.
        """
        reason = note_text(reason, what="reason")
        self._open = False
        if not self._sent:
            return None
        until = clock.monotonic() + self._deadline_ms / 1000 + deadlines.CLEANUP_S
        status = deadlines.run(partial(action_runner.cancel, self.gid, reason=reason), until=until)
        return status.outcome if status is not None else None

    def result(self, until: Until = "decided", wait: Seconds = 10) -> str:
        """Wait for the outcome and return "committed" or "aborted".

        With `until="applied"`, also wait until every branch has committed or rolled back.

        Raises OutcomeUnknown after `wait` seconds or if the transaction's rows have been pruned,
        and InvalidArgument if the transaction was not submitted.
        """
        require_no_event_loop("result()", "await aresult()")
        until, due = parse_until(until), self._wait_deadline(wait)
        # The snapshot of the caller's own database transaction might never show the decision.
        with atomic_blocks.outside_transaction(store().using):
            return self._waiter.result(until, due)

    # Context managers

    def __enter__(self) -> Self:
        self._require_open()
        self._check_coordinator_outside_atomic()
        self._supervisor.aborts_if_interrupted |= self._wait
        self._write_watch = WriteWatch(self.name, lambda: self._open and not self._sent)
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._stop_watching_writes()
        if error is not None:
            self._open = False
            if is_interruption(error):  # submit() may have been called inside the block
                self._supervisor.abort(error)
        elif self._open and self._wait:
            self._supervisor.start(self._deadline_ms)
            with spans.caller_span(self.gid, self.name, self._protocol, waits=True):
                self._waiter.require_committed(self._run(self._send_and_wait))
        elif self._open:
            self.submit()
        elif self._sent and self._wait:  # submit() was called inside the block
            wait = partial(self._waiter.wait_decided, self._supervisor.due)
            self._waiter.require_committed(self._supervisor.run(wait))

    async def __aenter__(self) -> Self:
        return self.__enter__()

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._stop_watching_writes()
        if error is not None:
            self._open = False
            if is_interruption(error) and kind is not GeneratorExit:
                await self._supervisor.aabort(error)
        elif self._open and self._wait:
            self._supervisor.start(self._deadline_ms)
            with spans.caller_span(self.gid, self.name, self._protocol, waits=True):
                await self._waiter.arequire_committed(await self._arun(self._asend_and_wait()))
        elif self._open:
            await self.asubmit()
        elif self._sent and self._wait:  # asubmit() was called inside the block
            wait = self._waiter.await_decided(self._supervisor.due)
            await self._waiter.arequire_committed(await self._supervisor.arun(wait))

    async def asubmit(self) -> str:
        """Submit the transaction from async code, and return its gid. See `submit`.

        The whole call, including any branches that run inline in this process, uses one thread of a
        thread pool.
        """
        self._require_open()
        self._supervisor.start(self._deadline_ms)
        await self._arun(self._supervisor.run_in_thread(self._submit))
        return self.gid

    async def aresult(self, until: Until = "decided", wait: Seconds = 10) -> str:
        """Async version of `result`. It does not occupy a thread while it waits."""
        return await self._waiter.aresult(parse_until(until), self._wait_deadline(wait))

    # Internals

    def _make_enlistment(self, participant: str, args: dict[str, Any]) -> Enlistment:
        try:
            return branch_plan.make_enlistment(participant, args)
        except InvalidArgument:  # a step is not JSON, so valid arguments need no search
            labelled, found = _extract_steps(args)
            if not found:
                raise
        if (registered := find(participant)) is not None and registered.route is not None:
            raise _reference_in_effect_error()
        for _, item in found:
            self._check_reference(item.step)
        return branch_plan.with_references(
            branch_plan.make_enlistment(participant, labelled), found
        )

    def _check_reference(self, step: Step) -> None:
        """Raise InvalidArgument unless a new step can use the result of `step`."""
        if self._protocol not in (Protocol.TWO_PHASE, Protocol.SAGA):
            raise InvalidArgument(
                f"protocol {self._protocol.value!r} prepares all steps at once, so a step cannot "
                'use the result of another. Use protocol="2pc" or "saga".',
                name=self.name,
            )
        reader = step._source
        if not isinstance(reader, StepReader) or reader.waiter is not self._waiter:
            raise InvalidArgument(
                f"{step!r} is a step of another transaction. Pass its result() instead.",
                name=self.name,
            )
        reader.require_enlisted()
        if self._order is None and not reader.enlistment.undoable:
            raise InvalidArgument(
                f"participant {reader.enlistment.participant!r} commits last, so no step can use "
                'its result. Use protocol="saga", and enlist it with pivot=True.',
                name=self.name,
            )

    def _stage(self, kind: str, target: object, value: object, options: dict[str, Any]) -> Any:
        try:
            return provider_of(kind).stage(self._effects, target, value, options)
        except (InvalidArgument, InvalidName):
            _, found = _extract_steps({"call": [target, value, options]})
            if found:
                raise _reference_in_effect_error() from None
            raise

    def _result_deadline(self, wait: Seconds) -> float:
        """Like `_wait_deadline`. Only submitting shows that a key stands for these steps."""
        due = self._wait_deadline(wait)
        if not self._sent or self._is_key_misused:
            raise self._waiter.not_submitted_error()
        return due

    def _stop_watching_writes(self) -> None:
        if self._write_watch is not None:
            self._write_watch.stop()
            self._write_watch = None

    def _run(self, call: Callable[[], T]) -> T:
        """Run `call`, which submits the transaction, and then the inline participants' hooks."""
        try:
            return self._supervisor.run(call)
        finally:
            if self._hooks.by_branch:
                self._settle_hooks()

    async def _arun(self, call: Awaitable[T]) -> T:
        """Async version of `_run`."""
        try:
            return await self._supervisor.arun(call)
        finally:
            if self._hooks.by_branch:
                await aio.clean_up(self._settle_hooks)

    def _settle_hooks(self) -> None:
        assert self._stored is not None
        runner = HookRunner(new=self._stored, waiter=self._waiter, hooks=self._hooks)
        runner.run(until=self._supervisor.due + deadlines.CLEANUP_S / 2)

    def _wait_deadline(self, wait: Seconds) -> float:
        """Return the monotonic time at which a wait for the result ends. Raises InvalidArgument."""
        wait_s = durations.to_ms(wait, what="wait", zero=True) / 1000
        if not self._sent and self._key is None:
            raise self._waiter.not_submitted_error()
        return clock.monotonic() + wait_s

    def _send_and_wait(self) -> Decision | None:
        due = self._supervisor.due
        if all(enlistment.inline for enlistment in self._enlistments):
            self._send()
            return self._waiter.wait_decided(due)
        return self._waiter.submit_and_wait(self._send, due)

    async def _asend_and_wait(self) -> Decision | None:
        """Async version of `_send_and_wait`. It does not occupy a thread while it waits."""
        due, send = self._supervisor.due, partial(self._supervisor.run_in_thread, self._send)
        if all(enlistment.inline for enlistment in self._enlistments):
            await send()
            return await self._waiter.await_decided(due)
        return await self._waiter.asubmit_and_wait(send, due)

    def _submit(self) -> None:
        with spans.caller_span(self.gid, self.name, self._protocol):
            self._send()

    def _send(self) -> None:
        require_no_event_loop("submit()", "`async with`, or await asubmit(),")
        self._require_open()
        self._check_coordinator_outside_atomic()
        if not self._enlistments:
            raise InvalidArgument(f"transaction {self.name!r} is empty: enlist participants first.")
        try:
            self._begin(self._new())
        except StatementError as error:
            raise action_runner.as_store_unavailable(
                store().using, f"begin {self.name!r}", error
            ) from error

    def _begin(self, new: NewTransaction) -> None:
        self._sent = True
        self._supervisor.new = self._stored = new
        if group_commit.is_eligible(new):
            group_commit.begin(new)
            self._open = False
            return
        begin = PendingBegin(new)
        if new.key is not None and not self._begin_keyed(begin):
            return
        try:
            self._waiter.status, self._waiter.abort_reason = self._hooks.collect(
                partial(submission.submit, begin)
            )
        except CoordinationError as error:
            if begin.result is None:
                raise
            # The transaction is stored and may still commit, so "not applied" would be wrong.
            logger.warning("Workers will continue transaction %s: %s", self.gid, error)
        finally:
            self._open = begin.result is None

    def _begin_keyed(self, begin: PendingBegin) -> bool:
        """Wait until a transaction with an idempotency key is stored. Return whether it is new.

        Raises InvalidArgument if the key was already used with other branches or arguments.
        """
        new, result = begin.new, begin.wait()
        self._open, self._waiter.notified_by_mailbox = False, result.created
        self._supervisor.is_creator = result.created
        if not result.created:
            if not self._is_same_work(new, result.digest):
                self._is_key_misused = True
                raise InvalidArgument(
                    f"key {self._key!r} of transaction {self.name!r} was used with other branches "
                    "or arguments. An idempotency key identifies one set of participants and "
                    "arguments, so use a different key for different work.",
                    name=self.name,
                )
            self._waiter.status = TransactionStatus(outcome=result.outcome, reason=result.reason)
        return result.created

    def _is_same_work(self, new: NewTransaction, stored_digest: str) -> bool:
        """Return whether `new` has the same branches and arguments as the stored transaction.

        The two share an idempotency key. Raises DecryptionFailed if the stored arguments cannot be
        decrypted.
        """
        if stored_digest != self._digest(with_arguments=False):
            return stored_digest == self._digest(with_arguments=True)
        stored = store().arguments(new.gid, [branch.seq for branch in new.branches])
        return all(args == new.branches[seq - 1].args for seq, args in stored.items())

    def _digest(self, *, with_arguments: bool) -> str:
        return branch_plan.digest(
            self._protocol, self._enlistments, self._ranks, with_arguments=with_arguments
        )

    def _new(self, *, prepares_all: bool = False) -> NewTransaction:
        if self._register == PAXOS:
            # Even an abort needs the quorum, so prepared branches would keep their row locks.
            quorum().require_bootstrap()
        using = conf.current().transactions.using
        # The shortcuts in which a branch's own commit decides the outcome work only if the outcome
        # is stored in the transaction's row, and they skip the pre-commit phase of 3PC.
        all_phases = self._register != ROW_REGISTER or self._protocol is Protocol.THREE_PHASE
        ranks = self._ranks
        all_prepare = all_phases or prepares_all or ranks is not None
        branches = branch_plan.build_branches(
            capacity_holds.with_holds(self._enlistments, all_prepare=all_prepare),
            coordinator=using,
            ranks=ranks,
            all_phases=all_phases or prepares_all,
            used_steps=[step.sources for step in self._enlisted] if self._order is None else (),
        )
        inline_only = all(branch.inline for branch in branches)
        protocol = self._protocol
        new = NewTransaction(
            gid=self.gid,
            name=self.name,
            protocol=protocol if self._last_resource_index is None else Protocol.LAST_RESOURCE,
            node=self._node,
            key=self._key,
            digest=""
            if self._key is None
            else self._digest(with_arguments=encryption.current_key_id() is None),
            deadline_ms=self._deadline_ms,
            resend_after_ms=conf.current().transactions.resend_after_ms,
            mailbox="" if inline_only else process_mailbox().address,
            then_signature=self._then,
            branches=branches,
            by=identity(),
            register=self._register,
            period=None if self._register == ROW_REGISTER else store().today(),
            local=self._waiter.local,
        )
        self._waiter.quorum = new.quorum
        return new

    def _check_not_in_worker(self, participant: str) -> None:
        check_not_in_worker(participant)

    def _check_last_resource(self, enlistment: Enlistment) -> None:
        protocol, register = self._protocol, self._register
        branch_plan.check_last_resource(
            enlistment, self._enlisted, protocol=protocol, register=register
        )

    def _check_effect(self, enlistment: Enlistment, added: int) -> None:
        self._check_branch_limit(added)
        self._check_outside_atomic(enlistment.using, enlistment.participant)

    def _check_branch_limit(self, number: int) -> None:
        if len(self._enlisted) + len(self._effects) + number > BRANCHES_MAX:
            raise InvalidArgument(
                f"a transaction can have at most {BRANCHES_MAX} branches, and this call would "
                "exceed that limit."
            )

    @property
    def _enlistments(self) -> list[Enlistment]:
        # An async caller's tenant is known only in the thread that submits.
        return [*map(branch_plan.in_current_tenant, self._enlisted), *self._effects.branches]

    @property
    def _last_resource_index(self) -> int | None:
        """Return the index of the branch that an abort cannot undo (the last resource), or None.

        Always return None for a saga, where the pivot step is the point of no return instead.
        """
        if self._order is not None:
            return None
        return next(
            (index for index, enlistment in enumerate(self._enlisted) if not enlistment.undoable),
            None,
        )

    @property
    def _ranks(self) -> list[Rank] | None:
        if self._order is not None:
            return self._order.ranks(len(self._effects))
        return (
            None
            if self._last_resource_index is None
            else last_resource_ranks(len(self._enlistments), self._last_resource_index)
        )

    def _require_open(self) -> None:
        if not self._open:
            raise InvalidArgument(
                f"transaction {self.name!r} ({self.gid}) is closed: it was submitted or "
                "cancelled, or its `with` block has ended. Start a new transaction.",
                name=self.name,
            )

    def _check_coordinator_outside_atomic(self) -> None:
        self._check_outside_atomic(conf.current().transactions.using, f"transaction {self.name!r}")

    def _check_outside_atomic(self, using: str, what: str) -> None:
        check_outside_atomic(using, what)


class NestedTransaction(DistributedTransaction):
    """A transaction created inside a participant's code, which joins the outer transaction.

    Its branches run after the participant has returned, so leaving its `with` block commits
    nothing. It shares the outer transaction's `gid` and outcome.
    """

    def __init__(self, name: Name, outer: Context, options: Collection[str]) -> None:
        """Join the transaction of the running participant, whose context is `outer`.

        `options` names the options that the caller passed. There must be none, because the outer
        transaction's options apply. Raises InvalidArgument if there are any, or if the outer
        transaction is already decided.
        """
        super().__init__(name, deadline=1, wait=False)
        self.gid = outer.gid
        self._outer = outer
        if outer.remaining is None:
            # A confirm or cancel cannot use ctx.after_commit().
            sent = "by ctx.after_commit()" if outer.after_decision else "sent with delay()"
            raise InvalidArgument(
                f"transaction {self.name!r} cannot begin inside this participant: it would join "
                f"the outer transaction {self.gid}, whose outcome was decided already. Begin the "
                f"new transaction in a Celery task, {sent}.",
                name=self.name,
            )
        rejected = sorted(options)
        if rejected:
            raise InvalidArgument(
                f"transaction {self.name!r} is nested in a participant's function, so it joins the "
                f"outer transaction {self.gid}, which has its own {' and '.join(rejected)}. "
                f"Remove {' and '.join(rejected)} from the arguments of the nested call.",
                name=self.name,
            )

    def cancel(self, reason: str = "cancelled by its caller") -> str | None:
        """Discard this nested transaction's branches, without aborting the outer transaction.

        After `submit`, the branches belong to the outer transaction and this call is rejected. To
        abort at that point, call `ctx.vote_no`, which aborts the outer transaction too.
        """
        if not self._open:
            self._reject("cancelled", "call ctx.vote_no() to abort both")
        self._open = False
        return None

    def _wait_deadline(self, wait: Seconds) -> float:
        """Raise InvalidArgument, because waiting for a nested transaction's result is not allowed.

        There is no outcome until the participant that began the nested transaction has returned.
        """
        self._reject(
            "waited for", "wait for the outer transaction, outside the participant's function"
        )

    def _check_reference(self, step: Step) -> None:
        raise InvalidArgument(
            f"transaction {self.name!r} is nested in a participant's function, so its steps cannot "
            "use results. Enlist both steps in the outer transaction.",
            name=self.name,
        )

    def _reject(self, verb: str, advice: str) -> NoReturn:
        raise InvalidArgument(
            f"transaction {self.name!r} cannot be {verb} here. It was started inside a "
            f"participant's function, so it is part of the outer transaction {self.gid} and has "
            f"no outcome of its own. Instead, {advice}.",
            name=self.name,
        )

    def _submit(self) -> None:
        """Add the enlisted branches to the outer transaction. A nested transaction may be empty."""
        self._require_open()
        self._open = False
        self._outer.enlisted += self._enlistments

    def _check_last_resource(self, enlistment: Enlistment) -> None:
        if not enlistment.undoable:
            raise InvalidArgument(
                f"participant {enlistment.participant!r} commits at once and can be neither "
                "prepared nor undone, so it cannot join a nested transaction. Enlist it in the "
                "outer transaction instead.",
                name=enlistment.participant,
            )

    def _check_outside_atomic(self, using: str, what: str) -> None:
        """Allow a nested transaction inside `atomic()`, where an ordinary one is rejected.

        The participant that begins a nested transaction always runs inside `atomic()`. The nested
        branches start only after that participant has been prepared.
        """


def _extract_steps(args: dict[str, Any]) -> tuple[dict[str, Any], list[tuple[ItemPath, StepItem]]]:
    return extract_steps(args, values_max=conf.current().transactions.arguments_bytes_max)


def _reference_in_effect_error() -> InvalidArgument:
    return InvalidArgument(
        "publish() and add() validate their values at once, so they cannot take a step's result. "
        "Pass the result to a participant that publishes or adds, or use distributed_atomic()."
    )


class _Default:
    """Marks an option that the caller did not pass."""

    def __repr__(self) -> str:
        return "<default>"


_DEFAULT: Any = _Default()


def distributed_transaction(
    name: Name,
    *,
    protocol: ProtocolName | Protocol = _DEFAULT,
    deadline: Seconds = _DEFAULT,
    key: Name | None = _DEFAULT,
    wait: bool = True,
    then: "Signature[Any] | Task[..., Any] | None" = _DEFAULT,
    register: str | None = _DEFAULT,
    **unknown: Never,
) -> DistributedTransaction:
    """Create a transaction. Use it in a `with` block, or call `enlist` and then `submit`.

    Args:
        name: the kind of transaction, used to group it in the dashboard and in metrics.
        protocol: "2pc" (the default); "saga", for ordered steps that commit immediately and
            are compensated after an abort; "3pc", which adds a pre-commit phase; or "paxos",
            which stores each vote in the quorum of COORDINATION["CONSENSUS"], so that no
            single server can block the outcome.
        deadline: seconds until it aborts unless every participant has voted. The default is
            TRANSACTIONS["DEADLINE"] (10).
        key: an idempotency key: a str, an int, a UUID or a path. The same key and arguments
            refer to the same transaction until TRANSACTIONS["RETENTION"] after it has ended.
        wait: whether leaving the `with` block waits for the decision.
        then: a Celery signature that is sent at least once after the decision, with the
            argument `{"ok", "gid", "code", "reason"}`.
        register: where the outcome is decided: "database" (the coordinator's row), "paxos"
            (the quorum), or the alias of a ZooKeeper or PostgreSQL store. The default is
            TRANSACTIONS["REGISTER"].

    Inside a participant's body, the new transaction joins the outer one, shares its outcome and
    accepts no option except `wait`.

    Raises InvalidArgument (also for an unknown option) or InvalidName.
    """
    check_option_names(unknown)
    passed = {
        "protocol": protocol,
        "deadline": deadline,
        "key": key,
        "then": then,
        "register": register,
    }
    options: dict[str, Any] = {
        option: value for option, value in passed.items() if value is not _DEFAULT
    }
    if (outer := context.current()) is not None:
        return NestedTransaction(name, outer, options)
    options.setdefault("deadline", conf.current().transactions.deadline_ms / 1000)
    return DistributedTransaction(name, wait=wait, **options)
