"""Installing Concord changes nothing in a project that does not list it."""

import os
import subprocess
import sys
import tomllib

import coordination
from tests.support.supervisor.projects import ROOT

PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())
PLUGINS = PROJECT["project"]["entry-points"]["pytest11"].values()
PACKAGES = PROJECT["tool"]["hatch"]["build"]["targets"]["wheel"]["packages"]

TESTS = """
import sys

import pytest
from django.conf import settings  # not configured, so any use of it raises an error

@pytest.fixture
def concord():
    return "the project's own"

@pytest.mark.skip
async def test_async(concord): ...

def test_nothing_is_imported_or_marked(request):
    assert [name for name in sys.modules if name.startswith("coordination")] == []
    assert not any(item.get_closest_marker("django_db") for item in request.session.items)
"""

READ_ATTRIBUTES = """
import contextlib, doctest, importlib, inspect, pickle, pkgutil, pydoc, sys
from unittest import mock

import django, freezegun, time_machine
from django.conf import settings

def own_modules():
    return {name: each for name, each in sys.modules.items() if name.split(".")[0] in sys.argv[1:]}

def read_all():
    before = own_modules()
    with freezegun.freeze_time("2020-01-01"):
        pass
    with time_machine.travel(0):
        pass
    for module in before.values():
        inspect.getmembers(module)
    for module in lazy:
        doctest.DocTestFinder().find(module)
        pydoc.render_doc(module)
        mock.create_autospec(module)
    assert own_modules().keys() == before.keys()

def probe_exports():
    for module in lazy:
        for name in (*module.__all__, "__wrapped__", "_pytestfixturefunction", "a.b", ""):
            hasattr(module, name)
    with contextlib.suppress(pickle.PicklingError):
        pickle.whichmodule(object(), "queue")

for name in sys.argv[1:]:
    list(pkgutil.walk_packages(importlib.import_module(name).__path__, f"{name}.", sys.exit))
lazy = [module for module in own_modules().values() if "__getattr__" in vars(module)]
read_all()
settings.configure(INSTALLED_APPS=["django.contrib.contenttypes"])
read_all()
probe_exports()
django.setup()
read_all()
probe_exports()

try:
    from coordination import queue
except RuntimeError as error:
    print(error)
"""


def run_python(folder, *arguments):
    environment = {**os.environ, "PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    del environment["DJANGO_SETTINGS_MODULE"]
    done = subprocess.run(
        [sys.executable, *arguments],
        cwd=folder, env=environment, capture_output=True, text=True, check=False,
    )  # fmt: skip
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def test_pytest_plugin_leaves_the_projects_tests_alone(tmp_path):
    (tmp_path / "test_project.py").write_text(TESTS)
    plugins = [f"-p{plugin}" for plugin in (*PLUGINS, "pytest_django.plugin")]

    assert "1 passed, 1 skipped" in run_python(tmp_path, "-m", "pytest", "-Werror", *plugins)


def test_tools_can_read_the_attributes_of_every_package(tmp_path):
    import_error = run_python(tmp_path, "-c", READ_ATTRIBUTES, *PACKAGES)

    assert "INSTALLED_APPS" in import_error


def test_shell_of_a_project_with_the_app_completes_the_exports():
    assert dir(coordination) == sorted(coordination.__all__)
