"""The order of a saga's steps: their dependencies, and the step that decides the saga (the pivot).

A step can depend only on steps that were enlisted before it, so there are no cycles. This module
does no I/O.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from coordination.exceptions import InvalidArgument
from coordination.kernel.iterables import list_of
from coordination.kernel.reprs import short_repr
from coordination.transactions.core.steps import Step as Step  # noqa: PLC0414 - its first home
from coordination.transactions.core.steps import StepItem
from coordination.transactions.core.types import Form


@dataclass(frozen=True, slots=True)
class Rank:
    """When a step of a saga runs, and whether its commit decides the saga.

    `after` holds the numbers of the steps that it waits for. `form` says whether the step runs
    before the decision, makes the decision, or runs after the saga has committed.

    Do not rename this class, its fields or `Form`. Their repr is part of a stored hash, which shows
    whether an idempotency key is being reused for the same work.
    """

    after: tuple[int, ...]
    form: Form


def last_resource_ranks(number: int, last: int) -> list[Rank]:
    """Order `number` branches so that the one at index `last` runs after all the others.

    That branch, the last resource, cannot be undone, so its commit decides the transaction.
    """
    others = tuple(seq for seq in range(1, number + 1) if seq != last + 1)
    ranks = [Rank((), Form.PREPARE)] * number
    ranks[last] = Rank(others, Form.PIVOT)
    return ranks


def reference_ranks(forms: Sequence[Form], sources: Sequence[tuple[int, ...]]) -> list[Rank]:
    """Order the branches of a two-phase commit in which steps use the results of others.

    `sources` has the steps that each enlisted step uses. The remaining `forms` are those of queues
    and counters, which lock shared rows and therefore run late.
    """
    used = {number for numbers in sources for number in numbers}
    by_number = {n: Form.PREPARE if n in used else form for n, form in enumerate(forms, start=1)}
    ordinary = tuple(number for number, form in by_number.items() if form is Form.PREPARE)
    ranks = []
    for number, form in by_number.items():
        if form is not Form.PREPARE:  # its commit decides
            after = ordinary
        elif number <= len(sources):
            after = sources[number - 1]
        else:
            after = tuple(other for other in ordinary if other <= len(sources))
        ranks.append(Rank(after, form))
    return ranks


class SagaOrder:
    """The steps of one saga, validated as they are enlisted."""

    def __init__(self, gid: str) -> None:
        self._gid = gid
        self._after: list[tuple[int, ...]] = []
        self._pivot: int | None = None
        self._after_pivot: set[int] = set()

    def check(self, after: Iterable[Step] | None, *, pivot: bool) -> tuple[int, ...]:
        """Validate the next step's `after` and `pivot`, and return the numbers of its predecessors.

        By default, the only predecessor is the previous step. Raises InvalidArgument for a second
        pivot (the step whose commit decides the saga), or for a value that is not a step of this
        saga.
        """
        if not isinstance(pivot, bool):
            raise InvalidArgument(f"pivot must be True or False, not {short_repr(pivot)}.")
        numbers = self._numbers(after)
        if pivot and self._pivot is not None:
            raise InvalidArgument(
                "a saga has only one pivot (the step whose commit decides it), and step "
                f"{self._pivot} is already the pivot."
            )
        return numbers

    def add(self, numbers: tuple[int, ...], *, pivot: bool) -> Step:
        """Append a step to the saga and return its handle. Validate it with `check` first.

        `numbers` are the steps that it waits for. `pivot` is whether its commit decides the saga.
        """
        self._after.append(numbers)
        number = len(self._after)
        if pivot:
            self._pivot = number
        elif self.is_after_pivot(numbers):
            self._after_pivot.add(number)
        return Step(self._gid, number)

    def is_after_pivot(self, numbers: tuple[int, ...]) -> bool:
        """Return whether a new saga step would run after the pivot, the step that decides the saga.

        `numbers` are the numbers of the steps that the new step waits for.
        """
        return any(number == self._pivot or number in self._after_pivot for number in numbers)

    def ranks(self, effects: int) -> list[Rank]:
        """Return the order in which the saga's branches run, as one `Rank` for each branch.

        The list has the enlisted steps first, then the branches that `tx.add()` and `tx.publish()`
        created. `effects` is the number of those counter and queue branches.

        Counter and queue branches take locks and reservations that block other transactions, so
        they run as late as possible: after all ordinary steps that may vote no, and just before the
        pivot (the step whose commit decides the saga).
        """
        voting = [
            number
            for number in range(1, len(self._after) + 1)
            if number != self._pivot and number not in self._after_pivot
        ]
        has_successor = {before for number in voting for before in self._after[number - 1]}
        final_steps = tuple(number for number in voting if number not in has_successor)
        others = tuple(range(len(self._after) + 1, len(self._after) + 1 + effects))
        ranks = [
            Rank(after, Form.FORWARD if number in self._after_pivot else Form.PREPARE)
            for number, after in enumerate(self._after, start=1)
        ]
        if self._pivot is not None:
            ranks[self._pivot - 1] = Rank(others or final_steps, Form.PIVOT)
        return ranks + [Rank(final_steps, Form.PREPARE)] * effects

    def _numbers(self, after: Iterable[Step] | None) -> tuple[int, ...]:
        if after is None:
            return (len(self._after),) if self._after else ()
        if isinstance(after, Step | StepItem | str) or not isinstance(after, Iterable):
            raise InvalidArgument(
                "`after` takes a list of the steps that enlist() returned, not "
                f"{short_repr(after)}; pass [] to start the step immediately."
            )
        steps = list_of(after, what="after")
        for step in steps:
            if not isinstance(step, Step):
                raise InvalidArgument(
                    f"`after` takes steps that enlist() returned, not {short_repr(step)}."
                )
            if step.gid != self._gid:
                raise InvalidArgument(
                    f"{short_repr(step, 120)} is a step of another transaction. `after` takes only "
                    "steps that enlist() returned for this transaction."
                )
        return tuple(sorted({step.number for step in steps}))
