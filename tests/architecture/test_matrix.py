"""`make matrix` tests the wheel on the oldest and the newest versions that it claims to support."""

import re
import shutil
import subprocess
import sys
import sysconfig
import tomllib
from importlib import import_module
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name
from packaging.version import Version

from config.servers import binaries
from coordination.optional_packages import CELERY_BEAT
from tests.support.adoption.matrix import ROOT, WHEEL
from tests.support.environment import lacks

pytestmark = pytest.mark.cases(oldest="all", newest="all", valkey="all")

PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
PYTHON = (ROOT / ".python-version").read_text().strip()
#: The suite itself needs newer ones than a user's tests do.
TEST_RUNNER = {"pytest", "pytest-django"}

in_matrix = pytest.mark.skipif(ROOT.parts[-3:-1] != ("build", "matrix"), reason="for make matrix")


def lines_of(path):
    return re.findall(r"(?m)^\w.*", (ROOT / path).read_text())


def versions(requirements, operator):
    return {
        (canonicalize_name(each.name), Version(bound.version))
        for each in map(Requirement, requirements)
        for bound in each.specifier
        if bound.operator == operator and each.name not in TEST_RUNNER
    }


def claimed(name):
    return re.findall(rf"{name} :: (\d+\.\d+)", " ".join(PROJECT["classifiers"]))


def test_oldest_pins_are_the_lower_bounds():
    groups = [PROJECT["dependencies"], *PROJECT["optional-dependencies"].values()]
    lines = [line for group in groups for line in group]
    bounds = versions([*lines, CELERY_BEAT.requirement], ">=")

    assert bounds - versions(lines_of("requirements/oldest.txt"), "==") == set()


def test_classifiers_name_the_tested_python_and_django():
    django = dict(versions(lines_of("requirements.txt"), "=="))["django"]

    assert claimed("Python") == [PYTHON]
    assert PROJECT["requires-python"] == f">={PYTHON}"
    assert f"{django.major}.{django.minor}" == claimed("Django")[-1]


@pytest.mark.cases(quick=0, oldest=0, newest=0, valkey=0)
def test_make_replaces_the_venv_of_another_python(tmp_path):
    for name in ("Makefile", ".python-version"):
        shutil.copy(ROOT / name, tmp_path)
    venv = tmp_path / ".venv"
    (venv / "bin").mkdir(parents=True)
    (tmp_path / "requirements.txt").write_text("pip")
    for left in ("bin/pip", "bin/python3.11", ".runtime"):
        (venv / left).touch()

    def make(*pythons):
        command = ["make", ".venv/.runtime", f"PYTHON3={' '.join(pythons)}"]
        return subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)

    missing = make("false")
    assert missing.returncode != 0
    assert f"Python {PYTHON} with venv is needed" in missing.stderr
    assert (venv / "bin/python3.11").exists()

    assert make("false", sys.executable).returncode == 0
    assert not (venv / "bin/python3.11").exists()
    assert (venv / ".runtime").exists()
    assert make("false").returncode == 0


def test_newest_servers_are_optional(tmp_path):
    (tmp_path / "rm").symlink_to(shutil.which("rm"))
    command = [shutil.which("bash"), ROOT / ".ci/servers", tmp_path / "servers"]

    done = subprocess.run(command, env={"PATH": tmp_path}, capture_output=True, check=True)

    assert b"this machine's servers" in done.stderr


@in_matrix
@pytest.mark.parametrize(
    "package", ["concord_dashboard", "concord_pytest", "coordination", "dashboard"]
)
def test_only_the_wheel_can_be_imported(package):
    installed = Path(sysconfig.get_path("purelib"), package)

    assert WHEEL
    assert Path(import_module(package).__file__).parent.samefile(installed)
    assert (ROOT / package).samefile(installed)  # subprocesses have ROOT in their path


@in_matrix
@pytest.mark.parametrize(("module", "status"), [("coordination.locks.api", 1), ("celery", 0)])
def test_concords_deprecation_warnings_are_errors_in_subprocesses(module, status):
    code = f"import warnings; __name__ = {module!r}; warnings.warn('', PendingDeprecationWarning)"

    assert subprocess.run([sys.executable, "-c", code], check=False).returncode == status


@in_matrix
def test_each_end_has_its_servers():
    own = Path(sys.prefix, "servers").resolve()
    if ROOT.name != "oldest" and not shutil.which("micromamba"):
        pytest.skip(lacks(f"the {ROOT.name} end has no new servers without micromamba"))

    assert binaries.postgresql().is_relative_to(own) == (ROOT.name == "newest")
    assert binaries.rabbitmq().is_relative_to(own) == (ROOT.name == "newest")
    assert binaries.redis().is_relative_to(own) == (ROOT.name != "oldest")
    assert binaries.describe(binaries.redis()).startswith("Valkey") == (ROOT.name == "valkey")
