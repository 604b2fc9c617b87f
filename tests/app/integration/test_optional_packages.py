"""An optional package of any version harms nothing, and its feature names the version it needs."""

import os
import subprocess
import sys
from importlib import metadata
from importlib.util import find_spec
from pathlib import Path
from types import SimpleNamespace

import pytest

from coordination import optional_packages
from coordination.connections import tracing
from coordination.health.checks.libraries import check_optional_packages
from coordination.runtime import clock

SETUP = """
import django
from django.conf import settings
from django.core.checks import run_checks

settings.configure(
    SECRET_KEY="secret",
    INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes", "coordination"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
)
django.setup()

def errors():
    return [f"{each.id} {each.msg}" for each in run_checks() if each.is_serious()]
"""
USE_TASKS = """
from coordination.django_tasks.configured_backends import TaskBackends, task_backends

assert task_backends(strict=True) == TaskBackends()
assert errors() == []
settings.TASKS = {"default": {"BACKEND": "coordination.django_tasks.QueueBackend"}}
print(*errors(), *task_backends().errors, sep="\\n")
"""
USE_FEATURES = """
from coordination.versions import VersionedModel

class Order(VersionedModel):
    class Meta:
        app_label = "shop"

assert errors() == []
store = {"BACKEND": "zookeeper", "LOCATION": "localhost:1"}
settings.COORDINATION = {"STORES": {"zk": store}, "DEFAULT": "zk"}
django.core.signals.setting_changed.send(None, setting="COORDINATION", value=None, enter=True)
for statement in STATEMENTS:
    try:
        exec(statement)
    except Exception as error:
        print(error)
"""
FEATURES = [
    ("axes", "AXES", "import concord_dashboard.login_backend"),
    ("channels", "CHANNELS", "import concord_dashboard.routing"),
    ("cryptography", "CRYPTOGRAPHY", "import coordination.security.encryption as e; e.cipher('a')"),
    ("django_celery_beat", "CELERY_BEAT", "import coordination.workers.database_beat"),
    ("kazoo", "KAZOO", "from coordination import registry; registry.zookeeper_store('zk')"),
    ("prometheus_client", "PROMETHEUS", "import coordination.metrics.views"),
    ("rest_framework", "REST_FRAMEWORK", "import coordination.versions.rest"),
]


def write(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)


def write_metadata(site, name, version):
    folder = f"{name.replace('-', '_')}-{version}.dist-info"
    write(site / folder / "METADATA", f"Name: {name}\nVersion: {version}\n")


def output_lines(site, script):
    environment = os.environ | {"PYTHONPATH": os.pathsep.join([str(site), *sys.path])}
    environment.pop("DJANGO_SETTINGS_MODULE", None)
    command = [sys.executable, "-c", script]
    return subprocess.check_output(command, env=environment, text=True).splitlines()


@pytest.mark.cases(oldest="all")
@pytest.mark.skipif(find_spec("django.tasks") is not None, reason="The backport is not used.")
def test_old_django_tasks_is_an_error_only_with_the_backend(tmp_path):
    installed = Path(find_spec("django_tasks").origin).parent
    for source in installed.rglob("*.py"):
        older = source.read_text().replace("SUCCESSFUL", "SUCCEEDED")
        write(tmp_path / source.relative_to(installed.parent), older)
    write_metadata(tmp_path, "django-tasks", "0.9.0")

    check, shown = output_lines(tmp_path, SETUP + USE_TASKS)

    assert check == f"concord.E274 {shown}"
    assert "django-tasks>=0.12,<0.13, but the installed 0.9.0" in shown


def test_package_that_cannot_be_imported_fails_only_its_feature(tmp_path):
    modules, constants, statements = zip(*FEATURES, strict=True)
    packages = [getattr(optional_packages, constant) for constant in constants]
    for module, package in zip(modules, packages, strict=True):
        write(tmp_path / module / "__init__.py", "import collections; collections.Mapping")
        write_metadata(tmp_path, package.name, "0.1")

    messages = output_lines(tmp_path, f"{SETUP}\nSTATEMENTS = {statements}\n{USE_FEATURES}")

    for package, message in zip(packages, messages, strict=True):
        assert f"needs {package.requirement}, but the installed 0.1" in message


def test_unsupported_version_is_a_warning_only_if_its_feature_is_used(settings, monkeypatch):
    version = metadata.version
    monkeypatch.setattr(metadata, "version", lambda it: "2.9" if it == "kazoo" else version(it))
    settings.COORDINATION = {}
    assert check_optional_packages(None) == []

    settings.COORDINATION = {
        "STORES": {"zk": {"BACKEND": "zookeeper", "LOCATION": "localhost:1"}},
        "DEFAULT": "zk",
    }
    (warning,) = check_optional_packages(None)

    assert warning.id == "concord.W275"
    assert optional_packages.KAZOO.requirement in warning.msg


def test_clock_works_beside_an_old_time_machine(monkeypatch):
    before = clock.time_ns()
    monkeypatch.setitem(sys.modules, "time_machine", SimpleNamespace())

    assert clock.time_ns() >= before


def test_plugin_loads_without_the_classes_of_pytest_7(tmp_path):
    script = "import pytest; del pytest.Config; import concord_pytest; print('loaded')"

    assert output_lines(tmp_path, script) == ["loaded"]


def test_tracing_is_off_with_opentelemetry_1_0(monkeypatch):
    monkeypatch.delattr("opentelemetry.trace.ProxyTracerProvider")

    assert tracing.start("lock", {}) is None
