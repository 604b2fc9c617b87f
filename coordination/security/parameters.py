"""Binds a call's positional arguments to the names of its function's parameters."""

import inspect
from collections.abc import Callable, Collection, Iterable, Sequence
from typing import Any, Final, NamedTuple

from coordination.kernel.callables import layers, signature

_DECORATORS_MAX: Final = 10


class Parameters(NamedTuple):
    """The positional parameters of a function. As JSON, they travel with a stored call."""

    names: Sequence[str]
    required: int
    """How many of `names` have no default."""
    rest: str | None
    """The name of its `*args`."""

    @property
    def all_names(self) -> list[str]:
        """The names to which a positional argument can be bound."""
        return [*self.names, self.rest] if self.rest else list(self.names)

    def bind(
        self, count: int, keywords: Collection[str], shifts: Iterable[int]
    ) -> list[set[str]] | None:
        """Return the possible names of each of `count` arguments, or None if there are too many.

        Each of `shifts` is a number of arguments that may yet be put before these.
        """
        # A decorator may supply the missing arguments, and put them first.
        missing = sum(name not in keywords for name in self.names[count : self.required])
        starts = {start for shift in shifts for start in range(shift, max(shift, missing) + 1)}
        fitting = [start for start in starts if self.rest or start + count <= len(self.names)]
        if not fitting:
            return None
        return [{self._name(start + index) for start in fitting} for index in range(count)]

    def _name(self, position: int) -> str:
        return self.names[position] if position < len(self.names) else self.rest or ""


def parameters_of(function: Callable[..., Any], *, skipped: int = 0) -> Parameters | None:
    """Return the parameters after the first `skipped`, or None if they cannot be determined."""
    for _ in range(_DECORATORS_MAX):
        try:
            parameters = _declared(function, skipped)
            # A decorator without `functools.wraps` has the real function only in its closure.
            is_opaque = parameters.rest and not parameters.names
            enclosed = _enclosed_functions(function) if is_opaque else []
        except TypeError, ValueError:
            return None
        if not enclosed:
            return parameters
        if len(enclosed) > 1:
            return None
        skipped += sum(map(inspect.ismethod, layers(function, decorators=True)))
        function = enclosed[0]
    return None


def _declared(function: Callable[..., Any], skipped: int) -> Parameters:
    declared = signature(function).parameters.values()
    named = [each for each in declared if each.kind <= each.POSITIONAL_OR_KEYWORD][skipped:]
    return Parameters(
        names=tuple(each.name for each in named),
        required=sum(each.default is each.empty for each in named),
        rest=next((each.name for each in declared if each.kind is each.VAR_POSITIONAL), None),
    )


def _enclosed_functions(function: Callable[..., Any]) -> list[Callable[..., Any]]:
    *_, innermost = layers(function, decorators=True)
    contents = [cell.cell_contents for cell in getattr(innermost, "__closure__", None) or ()]
    return [each for each in contents if inspect.isfunction(each) and each is not innermost]
