"""Finds the modules whose import would apply one of Concord's decorators, from their source.

A project may wrap the decorator in its own functions and classes, so the search follows each name
that is defined in terms of it.
"""

import ast
from collections.abc import Collection, Iterable, Iterator
from typing import Final, NamedTuple

_DEFINITIONS: Final = (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef)
_NOT_ON_IMPORT: Final = ("__name__ == '__main__'", "TYPE_CHECKING", "typing.TYPE_CHECKING")


class ModuleSource(NamedTuple):
    """The source of one module."""

    name: str
    text: bytes
    is_package: bool = False


def modules_using(decorator: Collection[str], sources: Collection[ModuleSource]) -> set[str]:
    """Return the modules that apply the decorator, which is given by all its dotted paths."""
    paths = set(decorator)
    users = set()
    new_paths = set(decorator)
    while new_paths:
        # Parsing every file of a large project would take many seconds.
        words = {path.rpartition(".")[2].encode() for path in new_paths}
        found = set()
        for source in sources:
            if b"import *" in source.text or any(word in source.text for word in words):
                reader = _ModuleReader(source, paths)
                found |= reader.wrappers()
                if reader.applies_decorator():
                    users.add(source.name)
        new_paths = found - paths
        paths |= found
    return users


class _ModuleReader:
    """Reads one module, given the dotted paths of the decorator and of its known wrappers."""

    def __init__(self, source: ModuleSource, paths: set[str]) -> None:
        self._source = source
        self._paths = paths
        self._tree = _parse(source.text)
        self._imports = dict(self._read_imports())
        self._statements = list(_run_on_import(self._tree.body))

    def wrappers(self) -> set[str]:
        """Return the dotted paths under which this module offers the decorator or a wrapper."""
        names = {name for name, path in self._imports.items() if path in self._paths}
        for node in self._statements:
            if isinstance(node, ast.ClassDef) and self._has_decorated_member(node):
                continue
            if isinstance(node, _DEFINITIONS) and any(map(self._mentions, node.body)):
                names.add(node.name)
            elif isinstance(node, ast.Assign | ast.AnnAssign) and self._assigns_wrapper(node):
                targets = node.targets if isinstance(node, ast.Assign) else [node.target]
                names |= {target.id for target in targets if isinstance(target, ast.Name)}
        return {f"{self._source.name}.{name}" for name in names}

    def applies_decorator(self) -> bool:
        """Return whether an import of this module would declare something."""
        return any(map(self._applies, self._statements))

    def _applies(self, node: ast.AST) -> bool:
        if isinstance(node, _DEFINITIONS):
            return any(map(self._mentions, node.decorator_list))
        if not isinstance(node, ast.Expr | ast.Assign | ast.AnnAssign):
            return False
        call = node.value
        if not isinstance(call, ast.Call) or not self._mentions(call.func):
            return False
        if isinstance(node, ast.Expr) or isinstance(call.func, ast.Call):
            return True
        # `report = nightly(report)` declares, whereas `nightly = periodic("@daily")` does not.
        defined = {other.name for other in self._statements if isinstance(other, _DEFINITIONS)}
        arguments = (part for argument in call.args for part in ast.walk(argument))
        return any(isinstance(part, ast.Name) and part.id in defined for part in arguments)

    def _has_decorated_member(self, node: ast.ClassDef) -> bool:
        return any(map(self._applies, node.body))

    def _assigns_wrapper(self, node: ast.Assign | ast.AnnAssign) -> bool:
        return node.value is not None and self._mentions(node.value) and not self._applies(node)

    def _mentions(self, node: ast.AST) -> bool:
        return any(self._path_of(part) in self._paths for part in ast.walk(node))

    def _path_of(self, node: ast.AST) -> str:
        if isinstance(node, ast.Attribute):
            return f"{self._path_of(node.value)}.{node.attr}"
        if isinstance(node, ast.Name):
            return self._imports.get(node.id, f"{self._source.name}.{node.id}")
        return ""

    def _read_imports(self) -> Iterator[tuple[str, str]]:
        """Yield each imported name with its dotted path."""
        for node in ast.walk(self._tree):
            if isinstance(node, ast.Import):
                for alias in node.names:
                    top = alias.name.partition(".")[0]
                    yield (alias.asname, alias.name) if alias.asname else (top, top)
            elif isinstance(node, ast.ImportFrom):
                module = self._absolute(node)
                for alias in node.names:
                    if alias.name == "*":
                        yield from self._offered_by(module)
                    else:
                        yield alias.asname or alias.name, f"{module}.{alias.name}"

    def _offered_by(self, module: str) -> Iterator[tuple[str, str]]:
        for path in self._paths:
            owner, _, name = path.rpartition(".")
            if owner == module:
                yield name, path

    def _absolute(self, node: ast.ImportFrom) -> str:
        if not node.level:
            return node.module or ""
        levels_up = node.level - 1 if self._source.is_package else node.level
        package = self._source.name.rsplit(".", levels_up)[0]
        return f"{package}.{node.module}" if node.module else package


def _parse(text: bytes) -> ast.Module:
    try:
        return ast.parse(text)
    except SyntaxError, ValueError, RecursionError:
        return ast.parse("")


def _run_on_import(nodes: Iterable[ast.AST]) -> Iterator[ast.AST]:
    """Yield the statements outside functions."""
    for node in nodes:
        if isinstance(node, ast.If) and ast.unparse(node.test) in _NOT_ON_IMPORT:
            yield from _run_on_import(node.orelse)
        elif isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            yield node
        elif not isinstance(node, ast.expr):
            yield node
            yield from _run_on_import(ast.iter_child_nodes(node))
