"""Names with `{fields}` that are filled in from the arguments of a function's calls."""

import string
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from coordination.exceptions import InvalidArgument, InvalidName
from coordination.kernel.callables import signature
from coordination.kernel.reprs import short_repr


class NameTemplate:
    """A template such as `"order:{order_id}"` or `"doc:{self.pk}"`, for one function."""

    def __init__(
        self, text: str, function: Callable[..., Any], *, what: str, skips_first: bool = False
    ) -> None:
        """Raise InvalidArgument if a field is not an argument of `function`.

        Args:
            text: the template.
            function: the function whose calls fill it in.
            what: the kind of name, for error messages.
            skips_first: the calls leave out the function's first argument.
        """
        self.text = text
        self._what = what
        self._function_name: str = getattr(function, "__name__", type(function).__name__)
        self._signature = signature(function)
        if skips_first:
            _, *rest = self._signature.parameters.values()
            self._signature = self._signature.replace(parameters=rest)
        self._arguments = self._parse()

    def _parse(self) -> list[str]:
        try:
            fields = [field for _, field, _, _ in string.Formatter().parse(self.text)]
        except ValueError as error:
            raise InvalidArgument(
                f"The {self._what} {self.text!r} is not a valid template: {error}. Write each "
                "field as {argument}."
            ) from None
        arguments = []
        for field in fields:
            if field is None:
                continue
            argument = field.partition(".")[0].partition("[")[0]
            if argument not in self._signature.parameters:
                raise InvalidArgument(
                    f"The {self._what} {self.text!r} uses {{{field}}}, but the function has no "
                    f"argument {argument!r}."
                )
            arguments.append(argument)
        return arguments

    def format(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> str:
        """Return the name for one call. Raises TypeError or InvalidName."""
        bound = self._signature.bind_partial(*args, **kwargs)
        bound.apply_defaults()
        for argument in self._arguments:
            if argument not in bound.arguments:
                raise TypeError(
                    f"{self._function_name}() needs the argument {argument!r}, because the "
                    f"{self._what} uses it."
                )
        try:
            return self.text.format(**bound.arguments)
        except (RecursionError, ValueError) as error:
            raise InvalidName(
                f"The arguments of {self._function_name}() cannot be formatted into the "
                f"{self._what} {short_repr(self.text)}: {error}. Use a short value in it, such as "
                "an id."
            ) from None
