"""The installed package works in another project."""

import ast
import sys
import tomllib
from importlib.metadata import packages_distributions, requires, version
from pathlib import Path

import pytest
from packaging.requirements import Requirement

from coordination import optional_packages

ROOT = Path(__file__).resolve().parents[2]
PACKAGES = ("concord_dashboard", "concord_pytest", "coordination", "dashboard")
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())


def _declared() -> list[Requirement]:
    project = PROJECT["project"]
    groups = [project["dependencies"], *project["optional-dependencies"].values()]
    lines = [line for group in groups for line in group]
    return [Requirement(line) for line in [*lines, optional_packages.CELERY_BEAT.requirement]]


def _imported() -> set[str]:
    """Return the top-level modules that the packages import."""
    found: set[str] = set()
    for path in (path for package in PACKAGES for path in (ROOT / package).rglob("*.py")):
        for node in ast.walk(ast.parse(path.read_text())):
            if isinstance(node, ast.Import):
                found |= {each.name.partition(".")[0] for each in node.names}
            elif isinstance(node, ast.ImportFrom) and node.module and not node.level:
                found.add(node.module.partition(".")[0])
    return found - sys.stdlib_module_names - set(PACKAGES)


@pytest.mark.cases(quick=0)
def test_every_import_of_the_packages_is_a_declared_dependency() -> None:
    names = {each.name.lower() for each in _declared()}
    homes = packages_distributions()

    undeclared = {
        module
        for module in _imported()
        if not names & {home.lower().replace("_", "-") for home in homes.get(module, ())}
    }

    assert undeclared == set()


@pytest.mark.cases(oldest="all")
def test_the_tested_versions_are_within_the_declared_bounds() -> None:
    assert [str(each) for each in _declared() if version(each.name) not in each.specifier] == []


def test_no_extra_downgrades_django() -> None:
    capping = [
        library.name
        for library in _declared()
        for needed in map(Requirement, requires(library.name) or ())
        if not needed.marker or needed.marker.evaluate()
        if needed.name.lower() == "django" and "6.1" not in needed.specifier
    ]

    assert capping == [optional_packages.CELERY_BEAT.name]  # which therefore has no extra


def test_optional_packages_have_the_bounds_of_their_extras() -> None:
    extras = PROJECT["project"]["optional-dependencies"]
    packages = [value for name, value in vars(optional_packages).items() if name.isupper()]
    packages.remove(optional_packages.CELERY_BEAT)

    assert {package.extra for package in packages} == extras.keys() - {"testing"}
    for package in packages:
        assert package.requirement in extras[package.extra]


def test_wheel_does_not_override_error_pages() -> None:
    wheel = PROJECT["tool"]["hatch"]["build"]["targets"]["wheel"]

    for source, target in wheel["force-include"].items():
        if "templates" in target.split("/"):
            assert f"{target}/".startswith("dashboard/templates/dashboard/"), source


def test_packages_ship_py_typed() -> None:
    assert "Typing :: Typed" in PROJECT["project"]["classifiers"]
    for package in PACKAGES:
        assert (ROOT / package / "py.typed").is_file()  # PEP 561
