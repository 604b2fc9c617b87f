"""The public API: `distributed_transaction` builds, submits, waits for and cancels a
transaction.
"""

from collections.abc import Collection, Iterable, Iterator
from contextlib import contextmanager
from types import TracebackType
from typing import Any, Literal, Never, Self

from coordination import conf
from coordination.connections.celery.names import Signature, Task
from coordination.connections.django_db import stray_writes
from coordination.connections.django_db.stray_writes import WriteWatch
from coordination.connections.thread_pools import require_no_event_loop
from coordination.exceptions import InvalidArgument
from coordination.kernel import durations, names
from coordination.kernel.durations import Seconds
from coordination.kernel.names import Name
from coordination.kernel.text_sanitizer import note_text
from coordination.transactions.client import aio
from coordination.transactions.client.driver import TransactionDriver
from coordination.transactions.client.enlisting import Enlisting
from coordination.transactions.client.enlistment_rules import EnlistmentRules, NestedRules
from coordination.transactions.client.options import (
    TransactionOptions,
    check_option_names,
    parse_protocol,
    parse_until,
    resolve_register,
    serialize_continuation,
    validate_key,
    validate_wait,
)
from coordination.transactions.client.supervision import is_interruption
from coordination.transactions.core.steps import Step
from coordination.transactions.core.types import (
    Protocol,
    ProtocolName,
)
from coordination.transactions.participants import context
from coordination.transactions.participants.context import Context
from coordination.transactions.participants.effect_providers import (
    CounterLike,
    QueueLike,
)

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
        then: Signature[Any] | Task[..., Any] | None = None,
        register: str | None = None,
    ) -> None:
        self.name = names.validate_name(name, what="transaction name")
        parsed_protocol = parse_protocol(protocol)
        options = TransactionOptions(
            name=self.name,
            protocol=parsed_protocol,
            deadline_ms=durations.to_ms(deadline, what="deadline"),
            key=validate_key(key),
            wait=validate_wait(wait),
            then=serialize_continuation(then),
            register=resolve_register(register, parsed_protocol),
        )
        self._driver = self._make_driver(options)
        self._write_watch: WriteWatch | None = None
        self.gid = self._driver.gid

    def __repr__(self) -> str:
        return f"<Transaction {self.name} {self.gid}>"

    # Building

    def _enlist(
        self, participant: str, args: dict[str, Any], *, after: Iterable[Step] | None, pivot: bool
    ) -> Step:
        return self._driver.draft.enlist(participant, args, after=after, pivot=pivot)

    def publish(
        self, queue: Name | QueueLike, body: Any, *, using: str | None = None, **options: Any
    ) -> str:
        """Publish a message if and only if this transaction commits, and return the message's id.

        `options`, and the errors for bad input, are those of `Queue.publish`. Delays and expiry
        count from the commit. A queue that is full or paused when the branch prepares aborts the
        transaction.
        """
        return self._driver.draft.publish(queue, body, options | {"using": using})

    def add(self, counter: Name | CounterLike, amount: int = 1, **options: Any) -> None:
        """Add to a counter if and only if this transaction commits. Repeated calls are summed.

        `options` are those of `coordination.counter()`. The transaction aborts if, when the branch
        prepares, this amount and those of other open transactions could cross a bound. Bad input
        raises as in `Counter.add`.
        """
        self._driver.draft.add(counter, amount, options)

    def submit(self) -> str:
        """Store and start the transaction, and return its gid without waiting for workers.

        Inline branches run before this returns. After OutcomeUnknown, a transaction with a `key`
        can safely be submitted again.

        Raises InvalidArgument inside `atomic()`, if the transaction is empty or closed, or if its
        key was used with other arguments. Raises StoreUnavailable or OutcomeUnknown if the
        coordinator's database fails.
        """
        with self._handing_over():
            self._driver.submit()
        return self.gid

    def cancel(self, reason: str = "cancelled by its caller") -> str | None:
        """Abort the transaction unless it is already decided, and return its outcome.

        Return None if it was not submitted, or is waiting for a participant whose own commit
        decides: its only participant, a last resource or a pivot. Call `result` to learn that
        outcome.
        """
        with stray_writes.unwatched():  # inline participants may be undone in this thread
            return self._driver.cancel(note_text(reason, what="reason"))

    def result(self, until: Until = "decided", wait: Seconds = 10) -> str:
        """Wait for the outcome and return "committed" or "aborted".

        With `until="applied"`, also wait until every branch has committed or rolled back.

        Raises OutcomeUnknown after `wait` seconds or if the transaction's rows have been pruned,
        and InvalidArgument if the transaction was not submitted.
        """
        require_no_event_loop("result()", "await aresult()")
        with stray_writes.unwatched():
            return self._driver.result(parse_until(until), wait)

    # Context managers

    def __enter__(self) -> Self:
        driver = self._driver
        driver.check_can_begin()
        if driver.options.wait:
            driver.abort_if_interrupted()
        self._watch_writes()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._stop_watching_writes()
        if error is not None:
            self._driver.draft.close()
            if is_interruption(error):  # submit() may have been called inside the block
                self._driver.interrupt(error)
        elif self._driver.options.wait:
            self._driver.commit()
        elif self._driver.draft.is_open:
            self.submit()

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
            self._driver.draft.close()
            if is_interruption(error) and kind is not GeneratorExit:
                await self._driver.ainterrupt(error)
        elif self._driver.options.wait:
            await self._driver.acommit()
        elif self._driver.draft.is_open:
            await self.asubmit()

    async def asubmit(self) -> str:
        """Submit the transaction from async code, and return its gid. See `submit`.

        The whole call, including any branches that run inline in this process, uses one thread of a
        thread pool.
        """
        with self._handing_over():
            await self._driver.asubmit()
        return self.gid

    async def aresult(self, until: Until = "decided", wait: Seconds = 10) -> str:
        """Async version of `result`. It does not occupy a thread while it waits."""
        with stray_writes.unwatched():
            return await self._driver.aresult(parse_until(until), wait)

    # Internals

    def _make_driver(self, options: TransactionOptions) -> TransactionDriver:
        return TransactionDriver(EnlistmentRules(options))

    def _watch_writes(self) -> None:
        self._require_outermost()
        self._write_watch = WriteWatch(f"distributed_transaction({self.name!r})", _advise)

    def _require_outermost(self) -> None:
        """Raise InvalidArgument inside another transaction, whose abort would not undo this one."""
        for watch in stray_writes.current():
            if watch is not self._write_watch:
                raise InvalidArgument(
                    f"transaction {self.name!r} cannot begin inside {watch.label}, because it "
                    "would stay committed after an abort of that one. Enlist its participants in "
                    "the outer transaction, or begin it after the outer one has ended.",
                    name=self.name,
                )

    @contextmanager
    def _handing_over(self) -> Iterator[None]:
        """Let inline participants and their hooks write during a `submit` inside the block."""
        self._require_outermost()
        with stray_writes.unwatched():
            yield

    def _stop_watching_writes(self) -> None:
        if self._write_watch is not None:
            self._write_watch.stop()
            self._write_watch = None


def _advise(alias: str) -> str:
    return (
        "That block only enlists: use tx.enlist(), tx.publish() or tx.add(), move the write out of "
        f"the block, or replace the block with distributed_atomic({alias!r}), which it would join."
    )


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
        self._outer = outer
        super().__init__(name, deadline=1, wait=False)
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
        if not self._driver.draft.is_open:
            self._rules.reject("cancelled", "call ctx.vote_no() to abort both")
        self._driver.draft.close()
        return None

    def submit(self) -> str:
        """Add the enlisted branches to the outer transaction. A nested transaction may be empty."""
        draft = self._driver.draft
        draft.require_open()
        draft.close()
        self._outer.enlisted += draft.enlistments
        return self.gid

    async def asubmit(self) -> str:
        """Async version of `submit`."""
        return await aio.in_thread(self.submit)  # only a thread knows the caller's tenant

    def _watch_writes(self) -> None:
        """Watch nothing, because the participant's writes are part of the outer transaction."""

    def _make_driver(self, options: TransactionOptions) -> TransactionDriver:
        self._rules = NestedRules(options, self._outer.gid)
        return TransactionDriver(self._rules, outer_gid=self._outer.gid)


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
    then: Signature[Any] | Task[..., Any] | None = _DEFAULT,
    register: str | None = _DEFAULT,
    **unknown: Never,
) -> DistributedTransaction:
    """Create a transaction. Use it in a `with` statement, or call `enlist` and then `submit`.

    Args:
        name: the kind of transaction, used to group it in the dashboard and in metrics.
        protocol: "2pc" (the default), "saga", "3pc" or "paxos".
        deadline: seconds until it aborts unless every participant has voted. The default is
            TRANSACTIONS["DEADLINE"] (10).
        key: an idempotency key: a str, an int, a UUID or a path. The same key and arguments
            refer to the same transaction until TRANSACTIONS["RETENTION"] after it has ended.
        wait: whether leaving the `with` statement waits for the decision.
        then: a Celery signature that is sent at least once after the decision, with the
            argument `{"ok", "gid", "code", "reason"}`.
        register: where the outcome is decided: "database" (the coordinator's row), "paxos"
            (the quorum), or the alias of a ZooKeeper or PostgreSQL store. The default is
            TRANSACTIONS["REGISTER"].

    Inside a participant's body, the new transaction joins the outer one, shares its outcome and
    accepts no option except `wait`.

    A write inside the `with` statement raises TransactionManagementError, unless it has its own
    `atomic(durable=True)`.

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
