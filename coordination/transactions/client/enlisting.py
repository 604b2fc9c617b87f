"""The typed `enlist` method, shared by every object that participants can join."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Sequence
from inspect import Parameter
from typing import Any, Concatenate, Protocol, overload

from coordination.exceptions import InvalidArgument
from coordination.kernel.callables import signature
from coordination.transactions.core.steps import Step
from coordination.transactions.participants import registry
from coordination.transactions.participants.context import Context


class _HasAction[**P, R](Protocol):
    def action(self, ctx: Context, /, *values: P.args, **args: P.kwargs) -> R: ...


class _HasReserve[**P, R](Protocol):
    def reserve(self, ctx: Context, /, *values: P.args, **args: P.kwargs) -> R: ...


type _Code[R] = (
    type[_HasAction[..., R]] | type[_HasReserve[..., R]] | Callable[Concatenate[Context, ...], R]
)


class Enlisting(ABC):
    """Base class that provides `enlist`. A subclass implements `_enlist`."""

    @overload
    def enlist(
        self,
        participant: str,
        /,
        *,
        after: Iterable[Step] | None = None,
        pivot: bool = False,
        **args: Any,
    ) -> Step[Any]: ...

    @overload
    def enlist[**P, R](
        self, participant: type[_HasAction[P, R]], /, *values: P.args, **args: P.kwargs
    ) -> Step[R]: ...

    @overload
    def enlist[**P, R](
        self, participant: type[_HasReserve[P, R]], /, *values: P.args, **args: P.kwargs
    ) -> Step[R]: ...

    @overload
    def enlist[**P, R](
        self,
        participant: Callable[Concatenate[Context, P], R],
        /,
        *values: P.args,
        **args: P.kwargs,
    ) -> Step[R]: ...

    # Python's typing cannot add keywords to a ParamSpec, so these two check no arguments.
    @overload
    def enlist[R](
        self,
        participant: _Code[R],
        /,
        *values: Any,
        after: Iterable[Step] | None,
        pivot: bool = False,
        **args: Any,
    ) -> Step[R]: ...

    @overload
    def enlist[R](
        self, participant: _Code[R], /, *values: Any, pivot: bool, **args: Any
    ) -> Step[R]: ...

    def enlist(
        self, participant: Any, /, *values: Any, after: Any = None, pivot: Any = False, **args: Any
    ) -> Step[Any]:
        """Add a branch that runs `participant` with `args` (at most 64 KiB as JSON).

        `participant` is a name, a `@participant` function, or a TCC or Saga class. An earlier step,
        or an item of it, may stand anywhere in `args`. It runs first and is replaced by its result.

        UUID, Decimal, datetime, date and time values keep their types, except for an HTTP
        participant.

        In a saga, `after` lists the steps that this one depends on: by default the previous step,
        and none with `[]`. `pivot` marks the step whose yes vote commits the saga.

        Raises InvalidArgument or UnknownParticipant before anything is sent.
        """
        if callable(participant):
            registered = registry.of_code(participant)
            participant = registered.name
            if values:
                args = _by_name(registered, values, args)
        elif values:
            raise TypeError("enlist() takes only keyword arguments after a participant's name.")
        return self._enlist(participant, args, after=after, pivot=pivot)

    @abstractmethod
    def _enlist(
        self, participant: str, args: dict[str, Any], *, after: Iterable[Step] | None, pivot: bool
    ) -> Step:
        """Add the branch of the participant with this name."""


def _by_name(
    participant: registry.Participant, values: Sequence[Any], args: dict[str, Any]
) -> dict[str, Any]:
    """Return `args` and the positional `values` as keyword arguments."""
    parameters = list(signature(participant.body).parameters.values())[1 : 1 + len(values)]
    names = [p.name for p in parameters if p.kind is Parameter.POSITIONAL_OR_KEYWORD]
    if len(names) < len(values) or args.keys() & names:
        raise InvalidArgument(
            f"participant {participant.name!r}: the positional arguments do not match its "
            "parameters. Pass each argument once, by name.",
            name=participant.name,
        )
    return dict(zip(names, values, strict=True)) | args
