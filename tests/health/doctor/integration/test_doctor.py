"""The doctor's probes of databases, stores and the broker, and its report."""

import json
import re
import threading
from dataclasses import replace
from importlib import import_module

import pytest
from celery import Celery
from django.apps import apps
from django.core.checks import Error, Warning  # noqa: A004
from django.db import connections, router, transaction
from django.db.migrations.loader import MigrationLoader
from django.db.migrations.recorder import MigrationRecorder
from pytest_django import Settings

from coordination.health import checks
from coordination.health.doctor import Probe, broker, zookeeper_rabbitmq
from coordination.health.doctor import database as database_probe
from coordination.health.doctor import redis as redis_probe
from coordination.health.doctor.database import PostgresServerStatus, check_server
from coordination.health.doctor.runner import probe_all, run_probes
from coordination.management.subcommands import doctor
from coordination.routers import CoordinationRouter
from tests.support.connections.own_redis import OwnRedis
from tests.support.management.concord_command import manage

pytestmark = pytest.mark.cases(valkey=1)


def _store_at(location: str) -> dict[str, object]:
    store = {"BACKEND": "redis", "LOCATION": location}
    return {"NODE": "bank", "STORES": {"redis": store}, "DEFAULT": "redis"}


def _beside_redis(store: dict[str, object]) -> dict[str, object]:
    redis = {"BACKEND": "redis", "LOCATION": "redis://127.0.0.1:1/1"}
    return {"NODE": "bank", "STORES": {"redis": redis, "other": store}, "DEFAULT": "redis"}


@pytest.mark.django_db(transaction=True, databases="__all__")
def test_suite_servers_pass_the_probes() -> None:
    aliases = ["default", "bank_a", "bank_b"]

    assert checks.check_servers(app_configs=None, databases=aliases) == []


HEALTHY = PostgresServerStatus(150_018, "15.18", 64, 0, "on", "on")


def test_hint_names_the_participants_that_need_no_prepared_transactions() -> None:
    (error,) = check_server("default", frozenset({"xa"}), replace(HEALTHY, prepared_max=0))

    assert all(way in error.hint for way in ('mode="last"', "TCC", "saga"))


@pytest.mark.parametrize(
    ("facts", "ids"),
    [
        (HEALTHY, []),
        (replace(HEALTHY, number=140_011, version="14.11"), ["E121"]),
        (replace(HEALTHY, prepared_max=0), ["E122"]),
        (replace(HEALTHY, prepared_max=63), ["W122"]),
        (replace(HEALTHY, prepared=51), []),
        (replace(HEALTHY, prepared=52), ["W132"]),
        (replace(HEALTHY, fsync="off"), ["W128"]),
        (replace(HEALTHY, synchronous_commit="off"), ["W128"]),
        (replace(HEALTHY, synchronous_commit="local"), []),
        (replace(HEALTHY, read_only=True), ["E136"]),
    ],
)
def test_unsafe_postgresql_settings_are_reported(
    facts: PostgresServerStatus, ids: list[str]
) -> None:
    found = check_server("bank_a", frozenset({"xa"}), facts)

    assert [str(message.id) for message in found] == [f"concord.{name}" for name in ids]


@pytest.mark.django_db(transaction=True, databases="__all__")
def test_the_doctor_counts_the_connections_in_use() -> None:
    detail = database_probe.probe("bank_a", frozenset()).detail

    taken, places = re.search(r"(\d+) of (\d+) connections in use", detail).groups()
    assert 0 < int(taken) < int(places)


@pytest.mark.django_db(transaction=True, databases="__all__")
def test_w123_tables_are_missing_and_the_remedy_is_named() -> None:
    with connections["bank_a"].cursor() as cursor:
        cursor.execute("ALTER TABLE concord_witness RENAME TO elsewhere")
    recorder = MigrationRecorder(connections["bank_a"])
    (last,) = MigrationLoader(None).graph.leaf_nodes("coordination")
    try:
        messages = database_probe.probe("bank_a", frozenset({"xa"})).messages
        assert checks.check_servers(None, databases=["bank_a"]) == list(messages)
        # `migrate` runs the checks first, and must not be advised to run `migrate`.
        recorder.record_unapplied(*last)
        assert checks.check_servers(None, databases=["bank_a"]) == []
    finally:
        recorder.record_applied(*last)
        with connections["bank_a"].cursor() as cursor:
            cursor.execute("ALTER TABLE elsewhere RENAME TO concord_witness")

    assert [message.id for message in messages] == ["concord.W123"]
    assert "concord_witness" in messages[0].msg
    assert messages[0].hint == "Run manage.py migrate --database=bank_a."


@pytest.mark.django_db(transaction=True, databases="__all__")
def test_w123_functions_are_missing_and_the_remedy_is_named() -> None:
    with connections["bank_a"].cursor() as cursor:
        cursor.execute("ALTER FUNCTION concord_enter RENAME TO elsewhere")
    try:
        (message,) = database_probe.probe("bank_a", frozenset({"xa"})).messages
    finally:
        with connections["bank_a"].cursor() as cursor:
            cursor.execute("ALTER FUNCTION elsewhere RENAME TO concord_enter")

    assert message.id == "concord.W123"
    assert "concord_enter()" in message.msg
    assert message.hint == "Run manage.py migrate --database=bank_a."


@pytest.mark.django_db(transaction=True, databases="__all__")
def test_w123_a_migration_is_not_applied() -> None:
    recorder = MigrationRecorder(connections["bank_a"])
    (last,) = MigrationLoader(None).graph.leaf_nodes("coordination")
    recorder.record_unapplied(*last)
    try:
        (message,) = database_probe.probe("bank_a", frozenset({"xa"})).messages
        assert checks.check_servers(None, databases=["bank_a"]) == []  # `migrate` runs this check
    finally:
        recorder.record_applied(*last)

    assert message.id == "concord.W123"
    assert "'bank_a'" in message.msg
    assert last[1] in message.msg
    assert message.hint == "Run manage.py migrate --database=bank_a."


class BlockingRouter:
    """A typical router of a project with a second database."""

    def allow_migrate(self, db: str, app_label: str, **hints: object) -> bool | None:
        return False if db == "bank_a" else None


@pytest.mark.django_db(transaction=True, databases="__all__")
def test_w123_names_the_router_that_blocks_the_tables(settings: Settings) -> None:
    settings.DATABASE_ROUTERS = [BlockingRouter(), *settings.DATABASE_ROUTERS]
    with connections["bank_a"].cursor() as cursor:
        cursor.execute("ALTER TABLE concord_witness RENAME TO elsewhere")
    try:
        (message,) = database_probe.probe("bank_a", frozenset({"xa"})).messages
    finally:
        with connections["bank_a"].cursor() as cursor:
            cursor.execute("ALTER TABLE elsewhere RENAME TO concord_witness")

    assert "coordination.routers.CoordinationRouter" in message.hint


def test_later_routers_cannot_block_concords_sql_functions(
    settings: Settings,
) -> None:
    """For RunPython migrations, Django calls routers without a model."""
    settings.DATABASE_ROUTERS = [CoordinationRouter(), BlockingRouter()]

    assert router.allow_migrate("bank_a", "coordination", model_name="witness")
    assert router.allow_migrate("bank_a", "coordination")
    assert not router.allow_migrate("bank_a", "bank")


@pytest.mark.django_db(transaction=True, databases="__all__")
def test_missing_sql_functions_do_not_break_migrations() -> None:
    """Without Concord's router, `migrate` creates all tables in every database."""
    functions = import_module("coordination.migrations.0021_functions")
    with transaction.atomic("bank_a"):
        with connections["bank_a"].schema_editor() as editor:
            editor.execute("CREATE TABLE concord_queue_message ()")
            functions.create(apps, editor)
        transaction.set_rollback(True, "bank_a")


@pytest.mark.django_db(transaction=True, databases="__all__")
def test_w120_unreachable_database_is_reported() -> None:
    before, broken = connections["bank_a"], connections.create_connection("bank_a")
    broken.settings_dict = broken.settings_dict | {"HOST": "127.0.0.1", "PORT": "1"}
    connections["bank_a"] = broken
    try:
        probe = database_probe.probe("bank_a", frozenset())
    finally:
        # Restore the same object, which the test run closes before it drops the database.
        connections["bank_a"] = before

    assert not probe.answered
    assert [message.id for message in probe.messages] == ["concord.W120"]


@pytest.mark.django_db(transaction=True, databases="__all__")
def test_w120_a_wrong_password_is_not_called_unreachable() -> None:
    before, broken = connections["bank_a"], connections.create_connection("bank_a")
    broken.settings_dict = broken.settings_dict | {"PASSWORD": "not-the-one"}
    connections["bank_a"] = broken
    try:
        (message,) = database_probe.probe("bank_a", frozenset()).messages
    finally:
        connections["bank_a"] = before

    assert "rejects the login" in message.msg
    assert "password" in str(message.hint)
    assert "not-the-one" not in str(message)


def test_w124_unreachable_redis_is_reported(settings: Settings) -> None:
    settings.COORDINATION = _store_at("redis://:secret@127.0.0.1:1/1")

    probe = redis_probe.probe("redis")

    assert [message.id for message in probe.messages] == ["concord.W124"]
    assert "secret" not in str(probe)


@pytest.mark.parametrize("scheme", ["amqp", "redis"])
def test_w129_a_broker_that_is_down_is_named_without_its_password(scheme: str) -> None:
    address = f"{scheme}://ann:secret@127.0.0.1:1//"

    probe = broker.probe(Celery("shop", broker=address, set_as_current=False))

    assert not probe.answered
    assert [message.id for message in probe.messages] == ["concord.W129"]
    assert f"{scheme}://ann:**@127.0.0.1:1" in probe.messages[0].msg
    assert "secret" not in str(probe)


@pytest.mark.parametrize("backend", ["zookeeper", "rabbitmq"])
def test_w131_other_unreachable_store_is_reported(settings: Settings, backend: str) -> None:
    location = {"zookeeper": "127.0.0.1:1", "rabbitmq": "amqp://ann:secret@127.0.0.1:1//"}[backend]
    store = {"BACKEND": backend, "LOCATION": location, "OPTIONS": {"DEADLINE": 1}}
    settings.COORDINATION = _beside_redis(store)

    probe = zookeeper_rabbitmq.probe(backend, "other")

    assert not probe.answered
    assert [message.id for message in probe.messages] == ["concord.W131"]
    assert "secret" not in str(probe)


def test_zookeeper_probe_succeeds(zookeeper_store: str) -> None:
    assert zookeeper_rabbitmq.probe("zookeeper", zookeeper_store).answered


def test_rabbitmq_probe_succeeds(settings: Settings, rabbitmq_url: str) -> None:
    store = {"BACKEND": "rabbitmq", "LOCATION": rabbitmq_url}
    settings.COORDINATION = _beside_redis(store)

    assert zookeeper_rabbitmq.probe("rabbitmq", "other").answered


@pytest.mark.parametrize(("repairs_itself", "expected"), [("yes", ["concord.W137"]), ("no", [])])
def test_w137_redis_that_repairs_its_own_log(settings, own_redis, repairs_itself, expected):
    settings.COORDINATION = _store_at(own_redis.url)
    with own_redis.client() as client:
        client.config_set("appendonly", "yes")
        client.config_set("aof-load-truncated", repairs_itself)

    assert [message.id for message in redis_probe.probe("redis").messages] == expected


def test_e127_an_old_redis() -> None:
    found = redis_probe._check_server("redis", {"redis_version": "6.0.16"})

    assert [message.id for message in found] == ["concord.E127"]


def test_valkey_is_reported_with_its_own_name_and_version() -> None:
    facts = {"redis_version": "7.2.4", "server_name": "valkey", "valkey_version": "9.1.0"}

    assert redis_probe._version(facts) == "Valkey 9.1.0"
    assert redis_probe._version({"redis_version": "8.8.0"}) == "Redis 8.8.0"


@pytest.mark.django_db(transaction=True, databases="__all__")
def test_a_frozen_server_is_reported_and_not_waited_for(
    settings: Settings, own_redis: OwnRedis
) -> None:
    settings.COORDINATION = _store_at(own_redis.url)
    own_redis.freeze()

    # The deadline is so long that only a probe that waits for the frozen server would reach it.
    probes = probe_all(deadline_ms=60_000)

    answered = {probe.name: probe.answered for probe in probes}
    assert answered.pop("redis redis") is False
    assert answered.pop("cache default")
    assert answered.pop("cache rates")
    assert not [probe.name for probe in probes if probe.detail == "no response within 60 s"]
    databases = {"database default", "database bank_a", "database bank_b"}
    assert set(answered) == {*databases, "transactions", "broker"}
    assert all(answered.values())


def test_slow_probe_does_not_delay_the_others() -> None:
    never = threading.Event()
    quick = Probe(name="quick", answered=True, detail="")

    def hangs() -> Probe:
        never.wait(30)
        return quick

    def breaks() -> Probe:
        raise RuntimeError("broken")

    probes = run_probes({"slow": hangs, "quick": lambda: quick, "bad": breaks}, deadline_ms=2_000)
    never.set()

    assert [(probe.name, probe.answered) for probe in probes] == [
        ("slow", False),
        ("quick", True),
        ("bad", False),
    ]
    assert probes[0].detail == "no response within 2 s"
    assert probes[2].detail == "RuntimeError: broken"


def test_doctor_lists_healthy_servers_and_mentions_warnings() -> None:
    done = manage("concord", "doctor")

    assert done.returncode == 0, done.stdout + done.stderr
    assert re.search(r"good  database default  PostgreSQL [1-9]\d", done.stdout)
    # These databases have no tables, because the tests migrate separate ones.
    assert "warn  concord.W123" in done.stdout
    assert done.stdout.endswith("Health is down: see the lines marked down.\n")


def test_doctor_omits_silenced_checks(
    settings: Settings, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    found = [Error("wanted so", id="concord.E998"), Warning("not", id="concord.W999")]
    monkeypatch.setattr(doctor, "run_checks", lambda **_: found)
    monkeypatch.setattr(doctor, "probe_all", lambda deadline_ms: [])
    settings.SILENCED_SYSTEM_CHECKS = ["concord.E998"]
    doctor.handle({"json": False, "fail_level": "ERROR"})

    assert (
        capsys.readouterr().out == "warn  concord.W999: not\nNo errors, but there are warnings.\n"
    )
    with pytest.raises(SystemExit) as ended:
        doctor.handle({"json": False, "fail_level": "WARNING"})
    assert ended.value.code == 1


def test_the_doctor_names_the_server_that_is_down_and_exits_1() -> None:
    done = manage("concord", "doctor", "--json", REDIS_URL="redis://127.0.0.1:1/0")

    report = json.loads(done.stdout)
    assert done.returncode == 1
    assert report["good"] is False
    down = {server["name"] for server in report["servers"] if not server["answered"]}
    assert down == {"redis redis", "cache default", "cache rates", "broker"}
    hints = {message["id"]: message["hint"] for message in report["messages"]}
    assert "CELERY_BROKER_URL" in hints["concord.W129"]
    assert len({str(message) for message in report["messages"]}) == len(report["messages"])


def test_the_doctor_reports_settings_it_cannot_read() -> None:
    done = manage("concord", "doctor", code="COORDINATION={'NOD': 'x'}")

    assert done.returncode == 1
    assert "Did you mean 'NODE'?" in done.stdout + done.stderr
