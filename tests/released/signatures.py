"""Describe signatures as text, and find calls that a changed signature would break."""

import enum
import inspect
from inspect import Parameter

PLAIN = (bool, int, float, str, type(None))
VARIADIC = (Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD)


def describe(parameters):
    """Return the parameters without annotations. A default that is not a literal is `...`."""

    def simplified(parameter):
        default = parameter.default
        default = default.value if isinstance(default, enum.Enum) else default
        if default is not Parameter.empty and type(default) not in PLAIN:
            default = ...
        return parameter.replace(annotation=Parameter.empty, default=default)

    return str(inspect.Signature(list(map(simplified, parameters)))).replace("=Ellipsis", "=...")


def parse(text):
    return list(inspect.signature(eval(f"lambda {text[1:-1]}: None")).parameters.values())  # noqa: S307


def incompatibilities(released, current):
    """Yield the reasons why a call of the released signature may fail or change its meaning."""
    old, new = parse(released), parse(current)
    positional = [each for each in new if each.kind <= Parameter.POSITIONAL_OR_KEYWORD]
    keywords = {
        each.name: each
        for each in new
        if each.kind in (Parameter.POSITIONAL_OR_KEYWORD, Parameter.KEYWORD_ONLY)
    }
    added = {each.name: each for each in new if each.kind not in VARIADIC}
    for index, before in enumerate(old):
        if before.kind in VARIADIC:
            if before.kind not in {each.kind for each in new}:
                yield f"{before} was removed"
            continue
        at_index = positional[index] if index < len(positional) else None
        after = at_index if before.kind is Parameter.POSITIONAL_ONLY else keywords.get(before.name)
        if after is None:
            yield f"{before.name} was removed"
            continue
        added.pop(after.name, None)
        if before.kind is Parameter.POSITIONAL_OR_KEYWORD and after is not at_index:
            yield f"{before.name} changed its position"
        if before.default is not Parameter.empty and after.default is Parameter.empty:
            yield f"{before.name} became required"
        elif before.default not in (Parameter.empty, ..., after.default):
            yield f"the default of {before.name} changed"
    for name, parameter in added.items():
        if parameter.default is Parameter.empty:
            yield f"{name} is new and required"
