"""`distributed_transaction`: what users call to begin, follow and cancel a transaction."""

import secrets
from collections.abc import Iterable
from datetime import timedelta
from types import TracebackType
from typing import TYPE_CHECKING, Any, Literal, Self

from celery import Signature, Task

from coordination import clock, conf
from coordination.connections import blocks
from coordination.connections.database import StatementRefused
from coordination.exceptions import InvalidArgument
from coordination.kernel import durations, gids, names
from coordination.kernel.texts import note_text
from coordination.threads import refuse_in_event_loop
from coordination.transactions import context, gathering, inline, plan, runner, traces
from coordination.transactions.coordinator import identity, store
from coordination.transactions.effects import Effects
from coordination.transactions.enlisting import BRANCHES_MAX
from coordination.transactions.following import Following, due_after
from coordination.transactions.mailbox import process_mailbox
from coordination.transactions.options import (
    check_names,
    key_of,
    protocol_of,
    refuse_atomic,
    refuse_waiting_worker,
    register_of,
    then_payload,
    wait_of,
    waiting_of,
)
from coordination.transactions.ordering import Order, Rank, Step, with_last
from coordination.transactions.plan import Enlisted
from coordination.transactions.threads import in_thread
from coordination.transactions.types import ROW, NewTransaction, Protocol, Standing

if TYPE_CHECKING:
    from coordination.counters.api import Counter
    from coordination.queues.api import Queue

Seconds = float | timedelta
Until = Literal["decided", "applied"]


class DistributedTransaction:
    """A transaction being built, then followed. Made by `distributed_transaction`."""

    def __init__(
        self,
        name: str,
        *,
        protocol: str = "2pc",
        deadline: Seconds,
        key: str | None = None,
        wait: bool = True,
        then: "Signature[Any] | Task[..., Any] | None" = None,
        register: str | None = None,
    ) -> None:
        settings = conf.current()
        self.name = names.validate_name(name, what="transaction name")
        self._protocol = protocol_of(protocol)
        self._deadline_ms = durations.to_ms(deadline, what="deadline")
        self._key = key_of(key)
        self._wait = wait_of(wait)
        self._then = then_payload(then)
        self._register = register_of(register, self._protocol)
        self._node = settings.node
        self._enlisted: list[Enlisted] = []
        self._open = True
        self._sent = False
        self.gid = (
            gids.make_gid(self._node, clock.time_ns() // 1_000_000_000, secrets.token_bytes(8))
            if self._key is None
            else gids.keyed_gid(self._node, self.name, self._key)
        )
        self._following = Following(gid=self.gid, name=self.name)
        self._effects = Effects(self.gid, check=self._check_effect)
        self._order = Order(self.gid) if self._protocol is Protocol.SAGA else None

    def __repr__(self) -> str:
        return f"<Transaction {self.name} {self.gid}>"

    # Building

    def enlist(
        self,
        participant: str,
        /,
        *,
        after: Iterable[Step] | None = None,
        pivot: bool = False,
        **args: Any,
    ) -> Step:
        """Add a branch: `participant` is to be run with `args` (JSON, at most 64 KiB).

        In a saga it is a step. `after`: the steps it comes after, as `enlist` returned them; as a
        rule the one before, with `[]` none. `pivot`: the point of no return: asked when all is done
        that does not come after it; its yes commits, and what comes after it is done until it
        succeeds.

        Raises InvalidArgument, UnknownParticipant before anything is sent.
        """
        self._require_open()
        enlisted = plan.enlisted(participant, args)
        place = plan.step(enlisted, self._order, after, pivot=pivot)
        if self._order is None:
            self._require_seat(enlisted)
        if enlisted in self._enlisted:
            raise InvalidArgument(
                f"participant {participant!r} is enlisted already with these arguments.",
                name=participant,
            )
        self._require_room(1)
        if self._wait and not enlisted.inline:
            refuse_waiting_worker(participant)
        self._refuse_atomic(enlisted.using, f"participant {participant!r}")
        self._enlisted.append(enlisted)
        if self._order is not None:
            return self._order.add(place, pivot=pivot)
        return Step(self.gid, len(self._enlisted))

    def publish(
        self, queue: "str | Queue", body: Any, *, using: str | None = None, **options: Any
    ) -> str:
        """Publish a message if and only if this transaction commits; returns its id.

        `options` are those of `queue.publish`: `headers`, `priority`, `delay`, `eta`, `group`,
        `dedup_id`, `expires`; delays and lives begin with the commit. A queue that is full or
        paused when the branch prepares aborts the transaction; what was prepared is published.

        Raises as `queue` and its `publish` for bad input; nothing is sent before `submit`.
        """
        self._require_open()
        return self._effects.publish(queue, body, using=using, options=options)

    def add(self, counter: "str | Counter", amount: int = 1, **options: Any) -> None:
        """Add to a counter if and only if this transaction commits; several make one sum.

        `options` are those of `counter`. An addition that might cross a bound, with what other
        open transactions may add, aborts the transaction; one that was prepared is made.

        Raises as `counter` and its `add` for bad input; nothing is sent before `submit`.
        """
        self._require_open()
        self._effects.add(counter, amount, options=options)

    def submit(self) -> str:
        """Make the transaction durable and start it; return its gid. Does not wait for others.

        Branches that live in this process are run before it returns. After an error that says
        *unknown*, a transaction with a `key` may be submitted again.

        Raises InvalidArgument when it is empty, closed, inside `atomic()`, or its key was used with
        other arguments; StoreUnavailable or OutcomeUnknown from the coordinator's database.
        """
        self._submit()
        return self.gid

    def cancel(self, reason: str = "cancelled by its caller") -> str | None:
        """Abort unless it is decided already. Returns the outcome that holds.

        None if it was not submitted, and where only a participant can decide by now: the single one
        that a transaction has, a last resource, or the pivot of a saga. Then ask `result`.
        """
        reason = note_text(reason, what="reason")
        self._open = False
        if not self._sent:
            return None
        standing = runner.cancel(self.gid, reason=reason)
        return standing.outcome if standing is not None else None

    def result(self, until: Until = "decided", wait: Seconds = 10) -> str:
        """Wait until it is decided (or applied everywhere) and return "committed" or "aborted".

        Raises OutcomeUnknown after `wait` seconds, or when its rows are gone; InvalidArgument when
        it was not submitted.
        """
        refuse_in_event_loop("result()", "await aresult()")
        due = self._due(until, wait)
        # The snapshot of the caller's transaction may never show the decision.
        with blocks.outside_transaction(store().using):
            return self._following.result(until, due)

    # Context managers

    def __enter__(self) -> Self:
        self._require_open()
        self._refuse_atomic_coordinator()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if kind is not None:
            self._open = False
        elif self._open and self._wait:
            with traces.calling(self.gid, self.name, self._protocol, waits=True):
                self._submit_and_wait()
        elif self._open:
            self._submit()
        elif self._sent and self._wait:  # by submit(), in the block
            decision = self._following.decided(due_after(self._deadline_ms))
            self._following.require_committed(decision or self._following.press())

    async def __aenter__(self) -> Self:
        return self.__enter__()

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if kind is not None or not self._wait:
            await in_thread(self.__exit__, kind, error, trace)
        elif self._open:
            with traces.calling(self.gid, self.name, self._protocol, waits=True):
                await self._asubmit_and_wait()
        elif self._sent:  # by asubmit(), in the block
            decision = await self._following.adecided(due_after(self._deadline_ms))
            self._following.require_committed(decision or await in_thread(self._following.press))

    async def asubmit(self) -> str:
        """Async twin of `submit`; inline branches run in one thread of their own."""
        return await in_thread(self.submit)

    async def aresult(self, until: Until = "decided", wait: Seconds = 10) -> str:
        """Async twin of `result`. Any number may wait."""
        return await self._following.aresult(until, self._due(until, wait))

    # Inside

    def _due(self, until: Until, wait: Seconds) -> float:
        """When a wait for the result ends, in monotonic seconds. Raises InvalidArgument."""
        wait_s = waiting_of(until, wait)
        if not self._sent and self._key is None:
            raise self._following.not_begun()
        return clock.monotonic() + wait_s

    def _submit_and_wait(self) -> None:
        due, following = due_after(self._deadline_ms), self._following
        if all(part.inline for part in self._parts):
            self._send()
            decision = following.decided(due)
        else:
            decision = following.answered(self._send, due)
        following.require_committed(decision or following.press())

    async def _asubmit_and_wait(self) -> None:
        """Async twin of `_submit_and_wait`, which holds no thread while it waits."""
        due, following = due_after(self._deadline_ms), self._following
        if all(part.inline for part in self._parts):
            await in_thread(self._send)
            decision = await following.adecided(due)
        else:
            decision = await following.aanswered(self._send, due)
        following.require_committed(decision or await in_thread(following.press))

    def _submit(self) -> None:
        with traces.calling(self.gid, self.name, self._protocol):
            self._send()

    def _send(self) -> None:
        refuse_in_event_loop("submit()", "`async with`, or await asubmit(),")
        self._require_open()
        self._refuse_atomic_coordinator()
        if not self._parts:
            raise InvalidArgument(f"transaction {self.name!r} is empty: enlist participants first.")
        try:
            self._begin(self._new())
        except StatementRefused as error:
            raise runner.refused_by(store().using, f"begin {self.name!r}", error) from error

    def _begin(self, new: NewTransaction) -> None:
        self._sent = True
        if gathering.may_gather(new):
            gathering.begin(new)
            self._open = False
            return
        beginning = inline.Beginning(new)
        if new.key is not None and not self._begins(beginning):
            return
        try:
            self._following.standing = inline.begin(beginning)
            self._following.refusal = beginning.refusal
        finally:
            self._open = beginning.begun is None

    def _begins(self, beginning: inline.Beginning) -> bool:
        """Whether this call is the one that begins what the key names."""
        new, begun = beginning.new, beginning.confirm()
        self._open, self._following.addressed = False, begun.created
        if not begun.created:
            if begun.digest != new.digest:
                raise InvalidArgument(
                    f"key {self._key!r} of transaction {self.name!r} was used with other branches "
                    "or arguments; a key names one piece of work.",
                    name=self.name,
                )
            self._following.standing = Standing(outcome=begun.outcome, reason=begun.reason)
        return begun.created

    def _new(self) -> NewTransaction:
        using = conf.current().transactions.using
        # A commit that decides by itself decides in the row, and after the votes.
        whole = self._register != ROW or self._protocol is Protocol.THREE_PHASE
        branches = plan.branches(self._parts, coordinator=using, ranks=self._ranks, whole=whole)
        inline_only = all(branch.inline for branch in branches)
        protocol = self._protocol
        new = NewTransaction(
            gid=self.gid,
            name=self.name,
            protocol=protocol if self._last is None else Protocol.LAST_RESOURCE,
            node=self._node,
            key=self._key,
            digest="" if self._key is None else plan.digest(protocol, self._parts, self._ranks),
            deadline_ms=self._deadline_ms,
            patience_ms=conf.current().transactions.patience_ms,
            mailbox="" if inline_only else process_mailbox().address,
            then_signature=self._then,
            branches=branches,
            by=identity(),
            register=self._register,
            period=None if self._register == ROW else store().today(),
        )
        self._following.electorate = new.electorate
        return new

    def _require_seat(self, part: Enlisted) -> None:
        protocol, register = self._protocol, self._register
        plan.require_seat(part, self._enlisted, protocol=protocol, register=register)

    def _check_effect(self, enlisted: Enlisted, more: int) -> None:
        self._require_room(more)
        self._refuse_atomic(enlisted.using, enlisted.participant)

    def _require_room(self, number: int) -> None:
        if len(self._enlisted) + len(self._effects) + number > BRANCHES_MAX:
            raise InvalidArgument(f"a transaction has at most {BRANCHES_MAX} branches.")

    @property
    def _parts(self) -> list[Enlisted]:
        # An async caller's tenant is known only in the thread that submits.
        return [*map(plan.in_current_tenant, self._enlisted), *self._effects.branches]

    @property
    def _last(self) -> int | None:
        """The index of a last resource. A saga has its pivot."""
        if self._order is not None:
            return None
        return next((at for at, part in enumerate(self._enlisted) if not part.undoable), None)

    @property
    def _ranks(self) -> list[Rank] | None:
        if self._order is not None:
            return self._order.ranks(len(self._effects))
        return None if self._last is None else with_last(len(self._parts), self._last)

    def _require_open(self) -> None:
        if not self._open:
            raise InvalidArgument(
                f"transaction {self.name!r} ({self.gid}) is closed: it was submitted or left.",
                name=self.name,
            )

    def _refuse_atomic_coordinator(self) -> None:
        self._refuse_atomic(conf.current().transactions.using, f"transaction {self.name!r}")

    def _refuse_atomic(self, using: str, what: str) -> None:
        refuse_atomic(using, what)


def distributed_transaction(name: str, **options: Any) -> DistributedTransaction:
    """Begin building a transaction; use it in `with`, or `enlist` and `submit`.

    Args:
        name: what it is for; groups it in pages and metrics.
        protocol: "2pc"; "saga": steps in an order, each seen at once, and compensated after an
            abort; "3pc", which tells all participants of the votes before the outcome; or "paxos":
            each vote lasts in the quorum of COORDINATION["CONSENSUS"], so that no single server
            can hold up the end.
        deadline: seconds until it aborts unless every participant has voted; 10, or what
            TRANSACTIONS["DEADLINE"] says.
        key: makes it idempotent: the same key and arguments are the same transaction, for as long
            as it is remembered (TRANSACTIONS["RETENTION"] after its end).
        wait: whether leaving the `with` block waits for the decision.
        then: a Celery signature to be sent after the decision with
            `{"ok", "gid", "code", "reason"}`, at least once.
        register: where the outcome is decided: "database", the coordinator's row; "paxos", the
            quorum; or the alias of a ZooKeeper or PostgreSQL store. By default what
            TRANSACTIONS["REGISTER"] says.

    In the body of a participant it is a part of the transaction that the body works for, takes no
    option but `wait`, and has that one's outcome.

    Raises InvalidArgument, InvalidName.
    """
    check_names(options)
    if (outer := context.current()) is not None:
        from coordination.transactions.nested import NestedTransaction

        return NestedTransaction(name, outer, options)
    options.setdefault("deadline", conf.current().transactions.deadline_ms / 1000)
    return DistributedTransaction(name, **options)
