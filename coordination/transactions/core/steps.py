"""The handles that `enlist` returns, and how they are found in a later step's arguments."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, NoReturn, Protocol, Self, cast

from coordination.exceptions import InvalidArgument
from coordination.kernel.durations import Seconds
from coordination.kernel.json_values import DEPTH_MAX
from coordination.kernel.reprs import short_repr
from coordination.transactions.core.results import ItemPath, subscripts

if TYPE_CHECKING:
    _AnyArgument = Any  # A step may stand for an argument of any type.
else:

    class _AnyArgument:
        __slots__ = ()


class ResultSource(Protocol):
    """Reads the result of one step."""

    def read(self, item: ItemPath, wait: Seconds) -> Any: ...

    async def aread(self, item: ItemPath, wait: Seconds) -> Any: ...


@dataclass(frozen=True, slots=True)
class Step[R_co = Any](_AnyArgument):
    """A handle to an enlisted branch. Branches are numbered from 1.

    In a later step's arguments, the step or an item of it (`order["id"]`) stands for its result.
    """

    gid: str
    number: int
    _source: ResultSource | None = field(default=None, repr=False, compare=False, kw_only=True)

    __iter__ = None  # `__getitem__` would make it an endless sequence

    def result(self, wait: Seconds = 10) -> R_co:
        """Return what the participant returned, once the transaction has committed.

        Raises TransactionAborted, ResultUnavailable if the value could not be stored, and
        OutcomeUnknown after `wait` seconds.
        """
        return cast("R_co", self._reader().read((), wait))

    async def aresult(self, wait: Seconds = 10) -> R_co:
        """Async version of `result`."""
        return cast("R_co", await self._reader().aread((), wait))

    def __getitem__(self, key: str | int) -> Any:
        return StepItem(self, ())[key]

    def __deepcopy__(self, memo: object) -> Self:
        return self

    def __reduce__(self) -> tuple[Any, ...]:
        return Step, (self.gid, self.number)

    def _reader(self) -> ResultSource:
        if self._source is None:
            raise InvalidArgument(f"{self!r} is a copy. Use the step that enlist() returned.")
        return self._source


@dataclass(frozen=True, slots=True)
class StepItem:
    """An item of a step's future result, such as `order["id"]`."""

    step: Step
    path: ItemPath

    def result(self, wait: Seconds = 10) -> Any:
        """Return this item of `Step.result`."""
        return self.step._reader().read(self.path, wait)

    async def aresult(self, wait: Seconds = 10) -> Any:
        """Async version of `result`."""
        return await self.step._reader().aread(self.path, wait)

    def __getitem__(self, key: object) -> StepItem:
        if not isinstance(key, str | int):
            raise InvalidArgument(
                f"An item of a step's result is selected by a str or an int, not {short_repr(key)}."
            )
        return StepItem(self.step, (*self.path, key))

    def __repr__(self) -> str:
        return f"<result of step {self.step.number}>{subscripts(self.path)}"

    def _reject_use(self) -> NoReturn:
        raise InvalidArgument(
            f"{self!r} is a reference, not a value. Pass it to enlist() as it is and compute with "
            "it in the participant, or call result() after the transaction."
        )

    __str__ = __bool__ = __iter__ = _reject_use


def extract_steps(
    args: Mapping[str, Any], *, values_max: int
) -> tuple[dict[str, Any], list[tuple[ItemPath, StepItem]]]:
    """Return the arguments with a label in place of each step, and each step with its position.

    The search stops in arguments that are too large or too deep, which validation then rejects.
    """
    found: list[tuple[ItemPath, StepItem]] = []
    visited = 0

    def visit(value: Any, at: ItemPath) -> Any:
        nonlocal visited
        visited += 1
        if isinstance(value, Step):
            value = StepItem(value, ())
        if isinstance(value, StepItem):
            found.append((at, value))
            return repr(value)
        if visited > values_max or len(at) > DEPTH_MAX:
            return value
        if isinstance(value, dict):
            return {key: visit(item, (*at, key)) for key, item in value.items()}
        if isinstance(value, list | tuple):
            return [visit(item, (*at, index)) for index, item in enumerate(value)]
        return value

    return visit(dict(args), ()), found
