"""Finds, from its source, whether a module imports a package where a newer one replaces it."""

import ast
from collections.abc import Iterable, Iterator
from typing import Final

_CONDITIONS: Final = ("VERSION", "version", "TYPE_CHECKING", "find_spec")
"""An `if` with one of these words is taken to choose the right package."""


def imports_backport(source: bytes, *, backport: str, successor: str) -> bool:
    """Return whether the source imports `backport`, other than as a fallback for `successor`."""
    if backport.encode() not in source:  # parsing every file of a project would take seconds
        return False
    try:
        tree = ast.parse(source)
    except SyntaxError, ValueError, RecursionError:
        return False
    return _imports(_without_fallbacks(tree, successor), backport)


def _without_fallbacks(node: ast.AST, successor: str) -> Iterator[ast.AST]:
    """Yield a node and its descendants, except those that run only if `successor` is missing."""
    yield node
    children: Iterable[ast.AST] = ast.iter_child_nodes(node)
    if isinstance(node, ast.If) and _chooses_package(node, successor):
        children = ()
    elif isinstance(node, ast.Try) and _imports(node.body, successor):
        children = (*node.body, *node.orelse, *node.finalbody)
    for child in children:
        yield from _without_fallbacks(child, successor)


def _chooses_package(node: ast.If, successor: str) -> bool:
    condition = ast.unparse(node.test)
    is_version_test = any(word in condition for word in _CONDITIONS)
    return is_version_test or _imports((*node.body, *node.orelse), successor)


def _imports(nodes: Iterable[ast.AST], package: str) -> bool:
    paths = (path for node in nodes for path in _imported_paths(node))
    return any(f"{path}.".startswith(f"{package}.") for path in paths)


def _imported_paths(node: ast.AST) -> list[str]:
    match node:
        case ast.Import(names=names):
            return [alias.name for alias in names]
        case ast.ImportFrom(module=module, names=names, level=0):
            return [f"{module}.{alias.name}" for alias in names]
        case ast.Call(func=function, args=[ast.Constant(value=str(path)), *_]):
            is_import = ast.unparse(function).endswith(("import_module", "__import__"))
            return [path] if is_import else []
    return []
