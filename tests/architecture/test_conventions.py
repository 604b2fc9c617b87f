"""Conventions for the layout of the code and for tests."""

import ast
from collections import defaultdict
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parents[2]
CODE = (
    "concord_dashboard",
    "concord_pytest",
    "config",
    "coordination",
    "dashboard",
    "examples",
    "bench",
    "tests",
)
LONGEST_FUNCTION = 70
LONGEST_TEMPLATE_LINE = 300
VAGUE_NAMES = {"utils", "util", "helpers", "common", "misc", "manager", "base", "core"}


@cache
def files() -> tuple[Path, ...]:
    """Return every Python file of the project."""
    return tuple(path for folder in CODE for path in sorted((ROOT / folder).rglob("*.py")))


class Outline(NamedTuple):
    functions: list[tuple[str, int]]
    """The place and the number of lines of each function."""
    classes: list[str]
    imports: set[str]


def statements(node: ast.AST) -> Iterator[ast.AST]:
    """Yield the statements inside a node. `ast.walk` spends most of its time on expressions."""
    for field in ("body", "orelse", "finalbody", "handlers", "cases"):
        for child in getattr(node, field, ()):
            yield child
            yield from statements(child)


@cache
def outline(path: Path) -> Outline:
    # Cached syntax trees would make each full garbage collection stall later tests for seconds.
    tree = ast.parse(path.read_text(), filename=str(path))
    classes = [node.name for node in tree.body if isinstance(node, ast.ClassDef)]
    functions = []
    imports = set()
    for node in statements(tree):
        if isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef)):
            functions.append((f"{node.lineno} {node.name}", node.end_lineno - node.lineno + 1))
        elif isinstance(node, ast.Import):
            imports |= {alias.name for alias in node.names}
        elif isinstance(node, ast.ImportFrom) and node.module:
            imports |= {node.module} | {f"{node.module}.{alias.name}" for alias in node.names}
    return Outline(functions, classes, imports)


def name(path: Path) -> str:
    return path.relative_to(ROOT).as_posix()


def assert_none(found: list[str]) -> None:
    assert not found, "\n".join(found)


def test_no_function_is_longer_than_70_lines() -> None:
    assert_none(
        [
            f"{name(path)}:{place}: {lines} lines"
            for path in files()
            for place, lines in outline(path).functions
            if lines > LONGEST_FUNCTION
        ]
    )


def test_no_template_line_is_longer_than_300_characters() -> None:
    assert_none(
        [
            f"{name(path)}:{number}: {len(line)} characters"
            for folder in ("templates", *CODE)
            for path in sorted((ROOT / folder).rglob("*.html"))
            for number, line in enumerate(path.read_text(encoding="utf-8").splitlines(), start=1)
            if len(line) > LONGEST_TEMPLATE_LINE
        ]
    )


def test_no_module_has_a_vague_name() -> None:
    vague = {name(path) for path in files() if path.stem in VAGUE_NAMES}
    # Django requires this name of a database backend's module.
    assert_none(sorted(vague - {"tests/support/setups/project/rotating/base.py"}))


def test_no_mock_library_is_imported() -> None:
    banned = {"unittest.mock", "mock", "fakeredis"}
    assert_none(
        [
            f"{name(path)}: {module}"
            for path in files()
            for module in outline(path).imports
            if any(module == each or module.startswith(f"{each}.") for each in banned)
        ]
    )


def test_test_modules_are_not_imported():
    """Shared code belongs in tests/support."""
    modules = {
        name(path).removesuffix(".py").replace("/", ".")
        for path in files()
        if path.name.startswith("test_") or path.name == "conftest.py"
    }
    assert_none(
        [f"{name(path)}: {each}" for path in files() for each in outline(path).imports & modules]
    )


def test_class_names_of_the_packages_are_unique():
    paths = defaultdict(list)
    for path in files():
        if name(path).startswith(("concord_dashboard/", "coordination/", "dashboard/")):
            for class_name in outline(path).classes:
                paths[class_name.lstrip("_")].append(name(path))
    # Django requires the first two names. `Barrier` is a released class and a released model.
    for allowed in ("Command", "Migration", "Barrier"):
        paths.pop(allowed)
    assert_none([f"{each}: {found}" for each, found in paths.items() if len(found) > 1])


def test_no_file_contains_a_home_directory() -> None:
    # Not `git ls-files`, because a source archive has no repository.
    folders = (*CODE, ".ci", "deploy", "docs", "static", "templates")
    paths = [*ROOT.glob("[!.]*"), *(path for top in folders for path in (ROOT / top).rglob("*"))]
    listed = [name(path) for path in paths if not path.name.startswith(".")]
    texts = {".py", ".md", ".toml", ".txt", ".yml", ".html", ".js", ".css", ".sh", ""}
    homes = ("/ho" + "me/", "/ro" + "ot/")
    assert_none(
        [
            path
            for path in listed
            if (ROOT / path).suffix in texts
            and (ROOT / path).is_file()
            and "vendor" not in path
            and any(home in (ROOT / path).read_text(errors="replace") for home in homes)
        ]
    )
