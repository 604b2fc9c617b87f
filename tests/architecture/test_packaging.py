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
    return [Requirement(line) for group in groups for line in group]


def _imported() -> set[str]:
    """Return the top-level modules that the packages import."""
    found: set[str] = set()
    for path in (path for package in PACKAGES for path in (ROOT / package).rglob("*.py")):
        for node in ast.walk(ast.parse(path.read_text())):
            if isinstance(node, ast.Import):
                found |= {each.name.partition(".")[0] for each in node.names}
            elif isinstance(node, ast.ImportFrom) and node.module and not node.level:
                found.add(node.module.partition(".")[0])
    newer = {"annotationlib"}  # added in Python 3.14
    of_type_checkers = {"typing_extensions"}  # they bring their own
    return found - sys.stdlib_module_names - newer - of_type_checkers - set(PACKAGES)


@pytest.mark.slow
def test_every_import_of_the_packages_is_a_declared_dependency() -> None:
    names = {each.name.lower() for each in _declared()}
    homes = packages_distributions()

    undeclared = {
        module
        for module in _imported()
        if not names & {home.lower().replace("_", "-") for home in homes.get(module, ())}
    }

    assert undeclared == set()


def test_the_tested_versions_are_within_the_declared_bounds() -> None:
    assert [str(each) for each in _declared() if version(each.name) not in each.specifier] == []


def test_no_extra_downgrades_django() -> None:
    def applies(requirement: Requirement) -> bool:
        # Python 3.12 is the first on which Django 6 runs.
        return not requirement.marker or requirement.marker.evaluate({"python_version": "3.12"})

    capping = [
        library.name
        for library in filter(applies, _declared())
        for needed in filter(applies, map(Requirement, requires(library.name) or ()))
        if needed.name.lower() == "django" and "6.1" not in needed.specifier
    ]

    assert capping == []


def test_optional_packages_have_the_bounds_of_their_extras() -> None:
    extras = PROJECT["project"]["optional-dependencies"]
    packages = [value for name, value in vars(optional_packages).items() if name.isupper()]

    assert {package.extra for package in packages} == extras.keys() - {"testing"}
    for package in packages:
        assert package.requirement in [line.partition(";")[0] for line in extras[package.extra]]


def test_wheel_does_not_override_error_pages() -> None:
    wheel = PROJECT["tool"]["hatch"]["build"]["targets"]["wheel"]

    for source, target in wheel["force-include"].items():
        if "templates" in target.split("/"):
            assert f"{target}/".startswith("dashboard/templates/dashboard/"), source


def test_packages_ship_py_typed() -> None:
    assert "Typing :: Typed" in PROJECT["project"]["classifiers"]
    for package in PACKAGES:
        assert (ROOT / package / "py.typed").is_file()  # PEP 561
