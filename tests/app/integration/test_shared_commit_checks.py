"""Databases that must commit together and cannot are named before the first commit."""

import json
from dataclasses import replace

import pytest
from django.core.checks import ERROR
from django.db import connections

from config.servers.ports import free_port
from coordination.health import checks
from coordination.health.checks import shared_commit_messages
from coordination.health.checks.prepared_transactions import listed_database_warnings
from coordination.health.doctor import commit_facts
from coordination.health.doctor import database as database_probe
from coordination.health.server_checks import configured_checks
from coordination.transactions.block import declarations
from tests.support.databases import replaced_database
from tests.support.scratch_databases import scratch_database
from tests.support.supervisor.projects import UserProject

pytestmark = pytest.mark.django_db(transaction=True, databases="__all__")

SQLITE = "django.db.backends.sqlite3"
FUNCTION = """
from coordination import distributed_atomic

@distributed_atomic("default", "bank")
def pay(): ...
"""
URLS = """
from django.urls import path
from django.utils.decorators import method_decorator
from django.views import View
from coordination import distributed_atomic

class Pay(View):
    @method_decorator(distributed_atomic("bank", "default"))
    def post(self, request): ...

urlpatterns = [path("", Pay.as_view())]
"""


@pytest.fixture
def configure(settings, monkeypatch):
    monkeypatch.setattr(declarations, "decorated", {})

    def configure(*listed, **others):
        settings.COORDINATION = settings.COORDINATION | {"ATOMIC_DATABASES": listed} | others

    return configure


@pytest.fixture
def add_database(_django_db_helper):
    added = []

    def add(alias, **entry):
        connections.settings[alias] = connections.settings["bank_a"] | {"OPTIONS": {}} | entry
        added.append(alias)

    yield add
    for alias in added:
        connections[alias].close()
        del connections[alias], connections.settings[alias]


def found(check):
    """Return each message's id, and whether it stops the command."""
    return [(one.id.removeprefix("concord."), one.level >= ERROR) for one in check(None)]


def test_suitable_databases_pass(configure):
    configure("default", "bank_a")
    declarations.decorated["shop.pay"] = ("bank_a", "bank_b")

    assert found(checks.check_atomic_databases) + found(checks.check_shared_commits) == []


def test_unknown_alias_is_refused(settings, configure):
    valid = settings.COORDINATION
    configure("default", "bank-a")
    (error,) = checks.check_settings(None)
    settings.COORDINATION = valid

    assert "Did you mean 'bank_a'" in error.msg


def test_single_alias_is_questioned(configure):
    configure("bank_a")

    assert found(checks.check_atomic_databases) == [("E297", True)]


@pytest.mark.parametrize(
    ("entry", "check_id"),
    [
        ({"AUTOCOMMIT": False}, "E290"),
        ({"TEST": {"MIRROR": "default"}}, "E290"),
        ({"ENGINE": "django.db.backends.dummy"}, "E291"),
    ],
)
def test_unsuitable_entry_is_refused_once(add_database, configure, entry, check_id):
    add_database("other", **entry)
    configure("default", "other")

    assert found(checks.check_atomic_databases) == [(check_id, True)]
    assert connections["other"].connection is None
    assert found(checks.check_shared_commits) == []


def test_two_sqlite_files_stop_only_a_deployment(add_database, configure, tmp_path):
    for alias in ("one", "two"):
        add_database(alias, ENGINE=SQLITE, NAME=tmp_path / alias)
    configure("one", "two")
    assert found(checks.check_atomic_databases) == [("E292", False)]
    assert found(checks.check_shared_commits) == [("E292", True), ("E293", True), ("E293", True)]
    assert not (tmp_path / "one").exists()

    configure("one", "two", UNSAFE_SEQUENTIAL_COMMIT=True)
    assert found(checks.check_atomic_databases) == []
    assert found(checks.check_shared_commits) == [("E294", True)]
    assert [one.id for one in checks.shared_commits.doctor_messages({})] == ["concord.W294"]


def test_only_one_listed_database_may_never_prepare(configure):
    configure("default", "bank_a", NEVER_PREPARE=["bank_a", "bank_b"])
    assert found(checks.check_atomic_databases) + found(checks.check_shared_commits) == []

    configure("bank_a", "bank_b")
    (error,) = checks.check_shared_commits(None)

    assert found(checks.check_atomic_databases) == [("E292", False)]
    assert "Remove 'bank_a' and 'bank_b' from COORDINATION['NEVER_PREPARE']" in error.hint
    assert "max_prepared_transactions" not in error.hint


def test_never_prepare_beside_a_server_that_cannot(unconfigured, add_database, configure):
    add_database("plain", **unconfigured.database)
    configure("bank_a", "plain", NEVER_PREPARE=["bank_a"])

    (warning,) = listed_database_warnings(["bank_a"])

    assert "Remove 'bank_a' from" in warning.hint
    assert "The setting is 0 for 'plain'." in warning.hint


@pytest.mark.parametrize(
    ("cause", "fix"),
    [
        ({"never_prepares": True}, "Remove 'default' from COORDINATION['NEVER_PREPARE']"),
        ({"prepared_max": 0}, "ALTER SYSTEM SET max_prepared_transactions"),
        ({"vendor": "sqlite"}, "move 'default' to PostgreSQL"),
    ],
)
def test_warning_of_an_early_commit_names_the_fix(cause, fix):
    default = replace(commit_facts.from_settings("default"), **cause)

    assert fix in shared_commit_messages.for_early_commit(default).hint


def test_default_that_must_commit_first_is_reported(add_database, configure):
    configure("default", "bank_a", NEVER_PREPARE=["default"])
    assert found(checks.check_atomic_databases) == []
    assert found(checks.check_shared_commits) == [("W298", False)]

    add_database("replica", TEST={"MIRROR": "default"})
    for listed in (["default"], ["default", "replica"], ["bank_a", "bank_b"]):
        configure(*listed)
        assert found(checks.check_shared_commits) == []

    configure("default", "bank_a", NEVER_PREPARE=["default", "bank_a"])
    assert found(checks.check_shared_commits) == [("E292", True)]


def test_database_that_never_prepares_needs_no_slots(configure):
    configure("default", "bank_a", NEVER_PREPARE=["bank_a"])
    few = database_probe.PostgresServerStatus(170_000, "17", 5, 5, "on", "on")

    assert list(database_probe.check_server("bank_a", frozenset({"block"}), few)) == []


def test_missing_tables_do_not_stop_migrate(configure):
    configure("default", "bank_a")
    declarations.decorated["shop.pay"] = ("default", "bank_a")
    with replaced_database("bank_a"):
        (error,) = checks.check_shared_commits(None)
        before_migrate = checks.check_servers(None, databases=["bank_a"])
        before_migrate += checks.check_atomic_databases(None)

    assert (error.id, error.hint) == ("concord.E293", "Run manage.py migrate --database=bank_a.")
    assert not any(message.is_serious() for message in before_migrate)


def test_unreachable_database_is_not_taken_as_suitable(add_database, configure):
    add_database("down", PORT=free_port())
    configure("default", "down")

    assert found(checks.check_shared_commits) == [("W296", False)]


def test_broken_urlconf_is_reported(configure, settings):
    settings.ROOT_URLCONF = "no_such_urls"

    assert found(checks.check_shared_commits) == [("W296", False)]


def test_decorator_may_name_a_replica_but_not_an_unknown_alias(add_database, configure):
    add_database("replica", TEST={"MIRROR": "default"})
    declarations.decorated.update({"shop.read": ("default", "replica"), "shop.pay": ("bank-a",)})

    (warning,) = checks.check_shared_commits(None)

    assert "shop.pay: Unknown database 'bank-a'" in warning.msg
    assert not warning.is_serious()


def test_listed_database_is_probed_and_essential(add_database, configure):
    add_database("ledger")
    configure("default", "ledger")
    roles = database_probe.roles_of("ledger")
    few = database_probe.PostgresServerStatus(170_000, "17", 5, 5, "on", "on")
    none = replace(few, prepared_max=0, prepared=0)

    ids = [message.id for message in database_probe.check_server("ledger", roles, few)]
    assert ids == ["concord.W122", "concord.W132"]
    assert list(database_probe.check_server("ledger", roles, none)) == []
    servers = {check.server.alias: check.server for check in configured_checks() if check.server}
    assert servers["ledger"].is_essential


def test_commands_name_servers_at_their_default_settings(unconfigured, tmp_path):
    files = {"orders/urls.py": URLS, "orders/tasks.py": FUNCTION, "orders/consumers.py": FUNCTION}
    with scratch_database(unconfigured.url, "second") as bank:
        databases = {"default": unconfigured.database, "bank": bank}
        settings = f"DATABASES = {databases!r}\nROOT_URLCONF = 'orders.urls'\n"
        project = UserProject(tmp_path, settings, files)
        decorators = project.manage("check", "--deploy")

        settings += "COORDINATION['ATOMIC_DATABASES'] = list(DATABASES)"
        project = UserProject(tmp_path, settings, files)
        migrated = project.manage("migrate")
        deploy = project.manage("check", "--deploy")
        doctor = project.manage("concord", "doctor", "--json")
        with project.run("--only", "sweep") as running:
            running.wait_for("ALTER SYSTEM SET max_prepared_transactions")
            running.stop()

    assert decorators.returncode == 0, decorators.stderr
    assert "ALTER SYSTEM SET max_prepared_transactions" in decorators.stderr
    assert migrated.returncode == 0, migrated.stderr
    assert "HINT: Run `ALTER SYSTEM SET max_prepared_transactions" in migrated.stderr
    assert (deploy.returncode, doctor.returncode) == (1, 1)
    assert "'default' and 'bank' cannot prepare" in deploy.stderr
    errors = [one["id"] for one in json.loads(doctor.stdout)["messages"] if one["level"] == "error"]
    assert errors == ["concord.E292", "concord.E293"]
    for name in ("method_decorator", "orders.tasks.pay", "orders.consumers.pay"):
        assert name in decorators.stderr
