"""Reads signatures and docstrings from the source text, with griffe.

Introspection would give different text on each version of Python and Django.
"""

import enum
import inspect
import re
import sys
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Any

import griffe
from griffe import ParameterKind

#: This includes type variables and the types of decorators.
UNINFORMATIVE_TYPE = re.compile(r"None|Any|[A-Z](_co)?|Callable.*|_.*")


@dataclass(frozen=True)
class Definition:
    """A function, method, property or attribute."""

    name: str
    signature: str
    """What follows the name: the parameters and the return type, or an attribute's type."""
    docstring: str
    is_async: bool = False


@cache
def _module(name: str) -> griffe.Module:
    # `griffe.load()` would read the whole package.
    path = Path(inspect.getfile(sys.modules[name]))
    return griffe.visit(name, path, path.read_text())


def _source_of(value: Any) -> Any:
    return _module(value.__module__).members[value.__name__]


def class_docstring(cls: type) -> str:
    return _docstring(_source_of(cls))


def read_function(function: Any) -> Definition:
    return _function(_source_of(function))


def read_members(cls: type) -> dict[str, Definition]:
    """Return the members that the class itself defines."""
    members = {}
    for name, member in _source_of(cls).members.items():
        if isinstance(member, griffe.Function):
            members[name] = _function(member)
        elif isinstance(member, griffe.Attribute):
            members[name] = _attribute(member, cls)
    return members


def _docstring(source: griffe.Object) -> str:
    return source.docstring.value if source.docstring else ""


def _attribute(attribute: griffe.Attribute, cls: type) -> Definition:
    signature = f": {attribute.annotation}" if attribute.annotation else ""
    has_default = "class-attribute" in attribute.labels and attribute.value is not None
    if has_default and not isinstance(attribute.value, griffe.ExprCall):
        default = str(attribute.value)
        if default == attribute.name:  # griffe reports the last assignment, that of `__init__`.
            default = repr(getattr(cls, attribute.name))
        signature += f" = {_default(default, cls.__module__)}"
    return Definition(attribute.name, signature, _docstring(attribute))


def _function(function: griffe.Function) -> Definition:
    signature = f"({', '.join(_parameters(function))})"
    is_informative = not UNINFORMATIVE_TYPE.fullmatch(str(function.returns))
    decorators = {str(decorator.value) for decorator in function.decorators}
    if is_informative and "contextmanager" not in decorators:
        signature += f" -> {function.returns}"
    return Definition(function.name, signature, _docstring(function), "async" in function.labels)


def _parameters(function: griffe.Function) -> Iterator[str]:
    by_kind = defaultdict(list)
    for parameter in function.parameters:
        if parameter.name in ("self", "cls"):
            continue
        text = parameter.name
        if parameter.kind is ParameterKind.var_positional:
            text = f"*{text}"
        elif parameter.kind is ParameterKind.var_keyword:
            if str(parameter.annotation) == "Never":  # It only catches misspelt options.
                continue
            text = f"**{text}"
        elif parameter.default is not None:
            text += f"={_default(str(parameter.default), function.module.name)}"
        by_kind[parameter.kind].append(text)
    if by_kind[ParameterKind.positional_only]:
        by_kind[ParameterKind.positional_only].append("/")
    if by_kind[ParameterKind.keyword_only] and not by_kind[ParameterKind.var_positional]:
        by_kind[ParameterKind.var_positional].append("*")
    for kind in ParameterKind:
        yield from by_kind[kind]


def _default(text: str, module: str) -> str:
    """Return a default as a caller would write it: a constant's value instead of its name."""
    value: object = sys.modules[module]
    for name in text.split("."):
        value = getattr(value, name, None)
    if isinstance(value, enum.StrEnum):
        value = value.value
    if type(value) in (int, float, str):
        text = repr(value)
    return text.lstrip("_").replace("'", '"')
