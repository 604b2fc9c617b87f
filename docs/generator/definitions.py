"""Reads signatures and docstrings from the source text.

Introspection would give different text on each version of Python and Django.
"""

import ast
import enum
import inspect
import re
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cache
from itertools import pairwise
from typing import Any

Function = ast.FunctionDef | ast.AsyncFunctionDef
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
def _module_nodes(module: str) -> dict[str, Any]:
    # An implementation follows its overloads, and so replaces them here.
    body = ast.parse(inspect.getsource(sys.modules[module])).body
    return {node.name: node for node in body if isinstance(node, Function | ast.ClassDef)}


def _node_of(value: Any) -> Any:
    return _module_nodes(value.__module__)[value.__name__]


def class_docstring(cls: type) -> str:
    return ast.get_docstring(_node_of(cls)) or ""


def read_function(function: Any) -> Definition:
    return _function(_node_of(function), function.__module__)


def read_members(cls: type) -> dict[str, Definition]:
    """Return the members that the class itself defines."""
    body = _node_of(cls).body
    members = list(_attributes(body, cls.__module__))
    for node in body:
        if isinstance(node, Function) and f"{node.name}.setter" not in _decorators(node):
            members.append(_function(node, cls.__module__))
            if node.name == "__init__":
                assigned = _attributes(node.body, module=None)
                members += [attribute for attribute in assigned if attribute.docstring]
    return {member.name: member for member in members}


def _attributes(body: list[ast.stmt], module: str | None) -> Iterator[Definition]:
    """Yield the assigned names. With their `module`, also show their default values."""
    for node, following in pairwise([*body, None]):
        if isinstance(node, ast.AnnAssign):
            target = node.target
            signature = f": {_annotation(node.annotation)}"
        elif isinstance(node, ast.Assign):
            target = node.targets[0]
            signature = ""
        else:
            continue
        if module and node.value and not isinstance(node.value, ast.Call):
            signature += f" = {_default(node.value, module)}"
        docstring = ""
        if isinstance(following, ast.Expr) and isinstance(following.value, ast.Constant):
            docstring = inspect.cleandoc(following.value.value)
        yield Definition(ast.unparse(target).removeprefix("self."), signature, docstring)


def _decorators(node: Function) -> set[str]:
    return {ast.unparse(decorator) for decorator in node.decorator_list}


def _function(node: Function, module: str) -> Definition:
    returned = _annotation(node.returns)
    docstring = ast.get_docstring(node) or ""
    if any(name.endswith("property") for name in _decorators(node)):
        return Definition(node.name, f": {returned}", docstring)
    signature = f"({', '.join(_parameters(node.args, module))})"
    is_informative = not UNINFORMATIVE_TYPE.fullmatch(returned)
    if is_informative and "contextmanager" not in _decorators(node):
        signature += f" -> {returned}"
    return Definition(node.name, signature, docstring, isinstance(node, ast.AsyncFunctionDef))


def _parameters(arguments: ast.arguments, module: str) -> Iterator[str]:
    def text(argument: ast.arg, default: ast.expr | None) -> str:
        return f"{argument.arg}={_default(default, module)}" if default else argument.arg

    positional = [*arguments.posonlyargs, *arguments.args]
    defaults = [None] * (len(positional) - len(arguments.defaults)) + arguments.defaults
    for argument, default in zip(positional, defaults, strict=True):
        if argument.arg not in ("self", "cls"):
            yield text(argument, default)
            if argument in arguments.posonlyargs[-1:]:
                yield "/"
    if arguments.vararg:
        yield f"*{arguments.vararg.arg}"
    elif arguments.kwonlyargs:
        yield "*"
    yield from map(text, arguments.kwonlyargs, arguments.kw_defaults, strict=True)
    # `**unknown: Never` only catches misspelt options.
    if arguments.kwarg and _annotation(arguments.kwarg.annotation) != "Never":
        yield f"**{arguments.kwarg.arg}"


def _annotation(node: ast.expr) -> str:
    text = str(node.value) if isinstance(node, ast.Constant) else ast.unparse(node)
    return text.removeprefix("ClassVar[")[:-1] if text.startswith("ClassVar[") else text


def _default(node: ast.expr, module: str) -> str:
    """Return a default as a caller would write it: a constant's value instead of its name."""
    text = ast.unparse(node)
    value: object = sys.modules[module]
    for name in text.split("."):
        value = getattr(value, name, None)
    if isinstance(value, enum.StrEnum):
        value = value.value
    if type(value) in (int, float, str):
        text = repr(value)
    return text.lstrip("_").replace("'", '"')
