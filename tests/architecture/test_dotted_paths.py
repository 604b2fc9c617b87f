"""Dotted paths in strings keep to the layers in pyproject.toml. import-linter cannot see them."""

import ast
import re
import tomllib
from itertools import permutations
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
PACKAGES = ("concord_dashboard", "coordination", "dashboard")
LINTER = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["importlinter"]
ROOT_PREFIX = rf"(?:{'|'.join(LINTER['root_packages'])})\."
IMPORTERS = {"__import__", "import_module", "import_string", "resolve_name"}

#: The paths that a module only compares with other names, and never imports.
COMPARED = {
    "coordination.health.checks.libraries": {
        "concord_dashboard.login_backend.LoginThrottleBackend"
    },
    "coordination.queues.app_modules": {
        "coordination.django_tasks",
        "coordination.django_tasks.schedule.declarations.periodic",
    },
}


def forbidden_in(layers):
    """Yield each pair of names in a contract of which the first must not import the second."""
    higher = []
    for layer in layers:
        names = re.findall(r"[\w.]+", layer)
        yield from ((name, above) for name in names for above in higher)
        if "|" in layer:
            yield from permutations(names, 2)
        higher += names


def forbidden_prefixes():
    for contract in LINTER["contracts"]:
        prefixes = [f"{container}." for container in contract.get("containers", ())] or [""]
        for importer, imported in forbidden_in(contract.get("layers", ())):
            for prefix in prefixes:
                yield f"{prefix}{importer}.", f"{prefix}{imported}."


FORBIDDEN = list(forbidden_prefixes())


def crosses_a_layer(module, path):
    target = path.replace(":", ".")
    return any(
        f"{module}.".startswith(importer) and f"{target}.".startswith(imported)
        for importer, imported in FORBIDDEN
    )


def is_assembled_import(node):
    """Return whether a call imports one of our modules by a path that cannot be checked."""
    if not isinstance(node, ast.Call) or not node.args or isinstance(node.args[0], ast.Constant):
        return False
    function = getattr(node.func, "attr", None) or getattr(node.func, "id", None)
    return function in IMPORTERS and re.match(f"f?'{ROOT_PREFIX}", ast.unparse(node.args[0]))


def violations(module, source):
    if not re.search(f"[\"']{ROOT_PREFIX}", source):  # Parsing every file would take seconds.
        return
    for node in ast.walk(ast.parse(source)):
        if is_assembled_import(node):
            yield ast.unparse(node)
        elif isinstance(node, ast.Constant) and isinstance(node.value, str):
            is_path = re.fullmatch(rf"{ROOT_PREFIX}[\w.:]*\w", node.value)
            if is_path and crosses_a_layer(module, node.value):
                yield node.value


def test_no_dotted_path_crosses_a_layer():
    found = {}
    for package in PACKAGES:
        for file in (ROOT / package).rglob("*.py"):
            module = ".".join(file.relative_to(ROOT).with_suffix("").parts)
            if paths := set(violations(module, file.read_text())):
                found[module] = paths

    assert found == COMPARED, "Spell the package out, pass it in, or use runtime/upcalls.py."


@pytest.mark.parametrize(
    ("module", "source", "is_reported"),
    [
        ("coordination.workers.beat", "READER = 'coordination.django_tasks.results.read'", True),
        ("coordination.health.api", "import_string(f'coordination.{package}.api')", True),
        ("coordination.health.api", "import_module('coordination.' + package)", True),
        ("coordination.workers.beat", "resolve_name('coordination.tasks:ack')", True),
        ("coordination.health.api", "import_module('dashboard.urls')", True),
        ("coordination.locks.api", "import_module('coordination.queues')", True),
        ("coordination.locks.core.types", "import_module('coordination.locks.stores')", True),
        ("coordination.locks.client.grant", "import_module('coordination.locks.observe')", False),
        ("coordination.health.api", "import_module('coordination.locks.api')", False),
        ("coordination.security.audit.api", "user.has_perm(f'coordination.{codename}')", False),
    ],
)
def test_only_forbidden_and_assembled_paths_are_reported(module, source, is_reported):
    assert any(violations(module, source)) == is_reported
