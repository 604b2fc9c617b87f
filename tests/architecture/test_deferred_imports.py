"""Imports that run only on first use name things that exist, and are safe in threads."""

import ast
import pkgutil
from importlib import import_module
from pathlib import Path

import pytest

import coordination

SOURCE = Path(coordination.__file__).parent


def imports_by_file():
    for path in sorted(SOURCE.rglob("*.py")):
        found = [n for n in ast.walk(ast.parse(path.read_text())) if isinstance(n, ast.ImportFrom)]
        yield path, sorted(found, key=lambda node: node.lineno)


@pytest.mark.cases(quick=0)
def test_every_deferred_import_of_concord_succeeds():
    deferred = {
        (node.module, alias.name)
        for _, nodes in imports_by_file()
        for node in nodes
        if node.col_offset and node.module.startswith("coordination")
        for alias in node.names
    }

    assert ("coordination.locks.stores.redis.store", "RedisLocks") in deferred
    for module, name in sorted(deferred):
        if not hasattr(import_module(module), name):
            import_module(f"{module}.{name}")


def test_every_lazy_export_exists():
    packages = [f"coordination.{each.name}" for each in pkgutil.iter_modules([str(SOURCE)])]
    for package in map(import_module, ["coordination", *packages]):
        for name in vars(package).get("_MODULES", ()):
            getattr(package, name)


@pytest.mark.cases(quick=0)
def test_redis_is_imported_before_its_submodules():
    """Threads that enter a package through different submodules can deadlock."""
    first = {
        path.name: modules[0]
        for path, nodes in imports_by_file()
        if (modules := [n.module for n in nodes if n.module.partition(".")[0] == "redis"])
    }

    assert set(first.values()) == {"redis"}, first
