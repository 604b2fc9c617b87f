"""Collect and validate the branches of a transaction that has not been submitted."""

from collections.abc import Callable, Iterable
from typing import Any

from coordination import conf
from coordination.exceptions import InvalidArgument, InvalidName
from coordination.kernel.durations import Seconds
from coordination.kernel.names import Name
from coordination.transactions.branches.nested_enlistment import BRANCHES_MAX
from coordination.transactions.client.enlistment_rules import EnlistmentRules
from coordination.transactions.client.outcome_waiter import OutcomeWaiter
from coordination.transactions.client.step_results import StepReader
from coordination.transactions.core.results import ItemPath
from coordination.transactions.core.saga_order import Rank, SagaOrder, last_resource_ranks
from coordination.transactions.core.steps import Step, StepItem, extract_steps
from coordination.transactions.core.types import (
    ROW_REGISTER,
    NewBranch,
    Protocol,
)
from coordination.transactions.participants import branch_plan, capacity_holds
from coordination.transactions.participants.branch_plan import Enlistment
from coordination.transactions.participants.effect_providers import (
    COUNTER,
    QUEUE,
    CounterLike,
    QueueLike,
    StagedEffects,
    provider_of,
)
from coordination.transactions.participants.registry import find


class Draft:
    """The participants, messages and counter changes of one transaction. Nothing is sent here."""

    def __init__(
        self,
        gid: str,
        rules: EnlistmentRules,
        *,
        waiter: OutcomeWaiter,
        result_deadline: Callable[[Seconds], float],
    ) -> None:
        """Create an empty draft. Its steps read their results with the last two arguments."""
        self.gid = gid
        self.options = rules.options
        self.is_open = True
        self._rules = rules
        self._waiter = waiter
        self._result_deadline = result_deadline
        self._enlisted: list[Enlistment] = []
        # Not `gid`, which a nested transaction shares with the outer one.
        self._effects = StagedEffects(waiter.gid, check=self._check_effect)
        self._order = SagaOrder(gid) if self.options.protocol is Protocol.SAGA else None

    # Building

    def enlist(
        self, participant: str, args: dict[str, Any], *, after: Iterable[Step] | None, pivot: bool
    ) -> Step:
        """Add the branch of the participant with this name."""
        self.require_open()
        enlistment = self._make_enlistment(participant, args)
        predecessors = branch_plan.predecessors(enlistment, self._order, after, pivot=pivot)
        if self._order is None:
            self._rules.check_last_resource(enlistment, self._enlisted)
        if enlistment in self._enlisted:
            raise InvalidArgument(
                f"participant {participant!r} is already enlisted with these arguments. "
                "To run it again in this transaction, enlist it with different arguments.",
                name=participant,
            )
        self._check_branch_limit(1)
        if not enlistment.inline:
            self._rules.check_remote(participant)
        self._rules.check_database(enlistment.using, f"participant {participant!r}")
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

    def publish(self, queue: Name | QueueLike, body: Any, options: dict[str, Any]) -> str:
        """Add a message to its queue's branch, and return the message's id."""
        message_id: str = self._stage(QUEUE, queue, body, options)
        return message_id

    def add(self, counter: Name | CounterLike, amount: int, options: dict[str, Any]) -> None:
        """Add an amount to its counter's branch."""
        self._stage(COUNTER, counter, amount, options)

    def checkpoint(self) -> Callable[[], None]:
        """Return a function that undoes all later calls of `enlist`, `publish` and `add`."""
        count = len(self._enlisted)
        effects = self._effects.copy()

        def restore() -> None:
            del self._enlisted[count:]
            self._effects = effects

        return restore

    def take_effects(self, matches: Callable[[Enlistment], bool]) -> list[Enlistment]:
        """Remove and return the matching branches of queues and counters."""
        return self._effects.take(matches)

    def close(self) -> None:
        """Reject further changes."""
        self.is_open = False

    def require_open(self) -> None:
        """Raise InvalidArgument after `close`."""
        if not self.is_open:
            raise InvalidArgument(
                f"transaction {self.options.name!r} ({self.gid}) is closed: it was submitted or "
                "cancelled, or its `with` block has ended. Start a new transaction.",
                name=self.options.name,
            )

    # Reading

    @property
    def has_participants(self) -> bool:
        """Return whether `enlist` has added a branch."""
        return bool(self._enlisted)

    @property
    def has_only_inline_participants(self) -> bool:
        """Return whether `enlist` has added branches, all of which run in the caller's process."""
        return self.has_participants and all(each.inline for each in self._enlisted)

    @property
    def has_branches(self) -> bool:
        """Return whether any participant, queue or counter has joined."""
        return bool(self._enlisted or self._effects)

    @property
    def enlistments(self) -> list[Enlistment]:
        """Return the participants, followed by the queues and counters."""
        # An async caller's tenant is known only in the thread that submits.
        return [*map(branch_plan.in_current_tenant, self._enlisted), *self._effects.branches]

    @property
    def protocol(self) -> Protocol:
        """Return the protocol to store, which a last resource changes."""
        return (
            self.options.protocol if self._last_resource_index is None else Protocol.LAST_RESOURCE
        )

    def branches(self, *, prepares_all: bool) -> tuple[NewBranch, ...]:
        """Return the branches to store. With `prepares_all`, none decides by its own commit."""
        using = conf.current().transactions.using
        # The shortcuts in which a branch's own commit decides the outcome work only if the outcome
        # is stored in the transaction's row, and they skip the pre-commit phase of 3PC.
        all_phases = (
            self.options.register != ROW_REGISTER or self.options.protocol is Protocol.THREE_PHASE
        )
        ranks = self._ranks
        all_prepare = all_phases or prepares_all or ranks is not None
        return branch_plan.build_branches(
            capacity_holds.with_holds(self.enlistments, all_prepare=all_prepare),
            coordinator=using,
            ranks=ranks,
            all_phases=all_phases or prepares_all,
            used_steps=[step.sources for step in self._enlisted] if self._order is None else (),
        )

    def digest(self, *, with_arguments: bool) -> str:
        """Return the hash that shows whether an idempotency key stands for this work."""
        return branch_plan.digest(
            self.options.protocol, self.enlistments, self._ranks, with_arguments=with_arguments
        )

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
        self._rules.check_references()
        reader = step._source
        if not isinstance(reader, StepReader) or reader.waiter is not self._waiter:
            raise InvalidArgument(
                f"{step!r} is a step of another transaction. Pass its result() instead.",
                name=self.options.name,
            )
        reader.require_enlisted()
        if self._order is None and not reader.enlistment.undoable:
            raise InvalidArgument(
                f"participant {reader.enlistment.participant!r} runs last, so no step can use "
                'its result. Use protocol="saga", and enlist it with pivot=True.',
                name=self.options.name,
            )

    def _stage(self, kind: str, target: object, value: object, options: dict[str, Any]) -> Any:
        self.require_open()
        try:
            return provider_of(kind).stage(self._effects, target, value, options)
        except InvalidArgument, InvalidName:
            _, found = _extract_steps({"call": [target, value, options]})
            if found:
                raise _reference_in_effect_error() from None
            raise

    def _check_effect(self, enlistment: Enlistment, added: int) -> None:
        self._check_branch_limit(added)
        self._rules.check_database(enlistment.using, enlistment.participant)

    def _check_branch_limit(self, number: int) -> None:
        if len(self._enlisted) + len(self._effects) + number > BRANCHES_MAX:
            raise InvalidArgument(
                f"a transaction can have at most {BRANCHES_MAX} branches, and this call would "
                "exceed that limit."
            )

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
            else last_resource_ranks(len(self.enlistments), self._last_resource_index)
        )


def _extract_steps(args: dict[str, Any]) -> tuple[dict[str, Any], list[tuple[ItemPath, StepItem]]]:
    return extract_steps(args, values_max=conf.current().transactions.arguments_bytes_max)


def _reference_in_effect_error() -> InvalidArgument:
    return InvalidArgument(
        "publish() and add() validate their values at once, so they cannot take a step's result. "
        "Pass the result to a participant that publishes or adds, or use distributed_atomic()."
    )
