"""A marker that passes through every primitive is in no store and no log if encryption is on."""

import json
import logging
import secrets
import subprocess
import sys
from collections import defaultdict
from contextlib import contextmanager, suppress
from pathlib import Path

import psutil
import pytest
from celery import signature
from django.core.cache import caches
from django.db import connections, transaction

from coordination import (
    TransactionAborted,
    distributed_transaction,
    fenced_value,
    optimistic,
    queue,
    registry,
)
from coordination.locks import task_handlers
from coordination.locks.continuations import runner
from coordination.models import Continuation, Cursor, Failure, LossReport
from coordination.queues import tasks as queue_tasks
from coordination.queues.outbox.tables import OutboxMessage
from tests.support.caches.backends import entry
from tests.support.databases import ALIASES, WITH_LEDGERS
from tests.support.django_tasks.task_bodies import echo
from tests.support.django_tasks.task_queues import run_all_tasks
from tests.support.observing.observer_steps import observe_once, run_sql
from tests.support.queues.consumption import one
from tests.support.security import dumps
from tests.support.security.key_rotation import KEYS, reencrypt
from tests.support.security.secret_participants import callback, failing
from tests.support.stack import WORKER
from tests.support.transactions import broker

pytestmark = WITH_LEDGERS

PLACES = {"redis": "Redis", "database": "PostgreSQL", "sqlite": "SQLite", "rabbitmq": "RabbitMQ"}
CACHE_BACKENDS = ("WriteNotifyCache", "WriteBackCache", "WriteMigrateCache")


class Markers:
    """Makes one marker for each kind of value, and notes where it must be without encryption."""

    def __init__(self):
        self.texts = defaultdict(lambda: f"marker{secrets.token_hex(12)}")
        self.expected = set()

    def __call__(self, label, *places):
        self.expected |= {(label, place) for place in places}
        return self.texts[label]

    def found(self, dumps_by_place):
        return {
            (label, place)
            for label, text in self.texts.items()
            for place, dump in dumps_by_place.items()
            if dumps.contains(dump, text)
        }


@pytest.fixture
def project(empty_stores, sqlite_queues, rabbitmq_queues, zookeeper_hosts, settings):
    """Configure a store of each technology, a peer and every cache backend."""
    zookeeper = {"BACKEND": "zookeeper", "LOCATION": zookeeper_hosts}
    settings.COORDINATION = settings.COORDINATION | {
        "STORES": settings.COORDINATION["STORES"] | {"zookeeper": zookeeper},
        "PEERS": {"far": {"1": "s" * 32}},
        "PARTICIPANTS": [("far.*", "far")],
        "CONTINUATIONS": ["test.*"],
        "REDACT": "password",  # so that only the encryption hides the argument `secret`
    }
    settings.CACHES = settings.CACHES | {
        name: entry(name) | {"KEY_PREFIX": secrets.token_hex(6)} for name in CACHE_BACKENDS
    }
    yield
    for name in CACHE_BACKENDS:
        caches[name].tiers.close()
    registry.zookeeper_store("zookeeper").close()


def use_queues(marker):
    for using, place in PLACES.items():
        waiting, failed = (queue(secrets.token_hex(6), using=using) for _ in range(2))
        headers = {"note": marker(f"header in {using}", place)}
        waiting.publish(marker(f"body in {using}", place), headers=headers)
        failed.publish(marker(f"dead letter in {using}", place))
        one(failed).reject(error="invalid")
        with distributed_transaction("publish", deadline=60) as tx:
            tx.publish(waiting, marker(f"tx.publish to {using}", place, "PostgreSQL"))
    full = queue(secrets.token_hex(6), using="redis", max_length=1)
    full.publish("first")
    with transaction.atomic():
        full.publish(marker("outbox", "PostgreSQL"))
    assert OutboxMessage.objects.exists()
    queue_tasks.publish.delay("secret", marker("Celery task", "Redis"), op_id="1")


def fail_messages(marker):
    """End each store's event stream with an error text, where the importer's cursor will stand."""
    for using in PLACES:
        (q := queue(secrets.token_hex(6), using=using)).publish_many([1, 2])
        try:
            failing.run(marker(f"error in {using}", "PostgreSQL"))
        except ValueError as error:
            one(q).reject(error=error)
            one(q).nack(delay=600, error=error)


def use_values(marker, backend):
    for using in ("redis", "database", "sqlite"):
        value = marker(f"optimistic value in {using}", PLACES[using])
        optimistic.run(lambda attempt, value=value: attempt.set(value), "secret", using=using)
    fenced_value("secret").set(marker("fenced value", "Redis"), token=1)
    for name in CACHE_BACKENDS:
        caches[name].set("secret", marker(name, "Redis"))
        assert caches[name].get("secret") == marker(name)
    tasks, name = backend("redis"), secrets.token_hex(6)
    result = echo.using(queue_name=name).enqueue(marker("task result", "PostgreSQL"))
    run_all_tasks(tasks, tasks.queue(name))
    assert echo.get_result(result.id).return_value == marker("task result")
    echo.using(queue_name=name).enqueue(marker("waiting task", "Redis"))
    task = signature("test.secret.callback", [marker("continuation", "PostgreSQL", "log")])
    task_handlers.run_locked("secret", task, op_id="1", on_timeout=task, wait=60, using="zookeeper")


def run_inline_transactions(marker):
    for options, names in [
        ({"register": "zookeeper"}, ("xa", "outer")),
        ({"protocol": "3pc"}, ("xa", "tcc")),
        ({"protocol": "saga"}, ("saga", "xa")),
        ({}, ("xa", "last")),
    ]:
        with distributed_transaction("inline", deadline=60, **options) as tx:
            for name in names:
                tx.enlist(f"test.secret.{name}", secret=marker(f"{name} {options}", "PostgreSQL"))


def run_failing_transactions(marker):
    """Run participants whose exceptions quote their arguments."""
    for name, args in [("duplicate", {}), ("duplicate", {"deferred": True}), ("failing_hold", {})]:
        secret = marker(f"error of {name} {args}", "PostgreSQL")
        with pytest.raises(TransactionAborted), distributed_transaction("no", deadline=60) as tx:
            tx.enlist(f"test.secret.{name}", secret=secret, **args)
    with distributed_transaction("delayed", deadline=60) as tx:
        secret = marker("error of confirm", "PostgreSQL", "log")
        tx.enlist("test.secret.failing_hold", secret=secret, step="confirm")


@contextmanager
def celery_worker(settings, environment, log):
    stores = {alias: settings.COORDINATION["STORES"][alias] for alias in ("redis", "database")}
    environment = environment | {
        "DJANGO_SETTINGS_MODULE": "tests.support.security.encrypted_settings",
        "TEST_COORDINATION": json.dumps(settings.COORDINATION | {"STORES": stores}),
        "LOG_LEVEL": "DEBUG",
    }
    options = ("--loglevel", "DEBUG", "--pool", "solo", "--queues", "bank.prepare,bank.finish")
    include = ("--include", "tests.support.security.secret_participants")
    with log.open("w") as file:
        worker = subprocess.Popen(
            [sys.executable, *WORKER, *options, *include], env=environment, stdout=file, stderr=file
        )
    try:
        yield
    finally:
        worker.kill()
        worker.wait()


def run_worker_transactions(marker, settings, environment, log):
    routes = [("test.secret.*", "bank"), ("far.*", "far")]
    settings.COORDINATION = settings.COORDINATION | {"PARTICIPANTS": routes}
    with celery_worker(settings, environment, log):
        tx = distributed_transaction("worker", deadline=120, wait=False)
        for name in ("xa", "tcc"):
            tx.enlist(f"test.secret.{name}", secret=marker("worker", "PostgreSQL"))
        tx.submit()
        assert tx.result(until="applied", wait=120) == "committed", log.read_text()
    assert tx.gid in log.read_text()
    with distributed_transaction(
        "waiting", wait=False, deadline=120, then=callback(marker("then", "PostgreSQL"))
    ) as tx:
        tx.enlist("test.secret.xa", secret=marker("waiting branch", "PostgreSQL"))
        tx.enlist("far.add", secret=marker("peer's branch", "PostgreSQL", "Redis"))
    assert broker.messages("bank.prepare")
    assert broker.messages("far.prepare")


@pytest.fixture
def debug_log(caplog, monkeypatch):
    """Capture the DEBUG records of every logger, including Django's SQL statements."""
    for name in ["", *logging.root.manager.loggerDict]:
        caplog.set_level(logging.DEBUG, logger=name)
    for using in ALIASES:
        monkeypatch.setattr(connections[using], "force_debug_cursor", True)
    return caplog


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("encrypted", [True, False], ids=["on", "off"])
def test_marker_is_in_no_dump_or_log_with_encryption(
    project, encrypted, use_keys, backend, settings, request, debug_log, tmp_path
):
    use_keys(*(["new"] if encrypted else []), PEERS=["far"])
    marker, log = Markers(), tmp_path / "worker.log"

    use_queues(marker)
    use_values(marker, backend)
    run_inline_transactions(marker)
    run_failing_transactions(marker)
    fail_messages(marker)
    run_worker_transactions(marker, settings, request.getfixturevalue("process_environment"), log)
    observe_once()
    with broker.queues() as client:
        # Once sent, an after-commit task is the project's own, unencrypted Celery message.
        client.delete("test.secret")

    rabbitmq = Path(psutil.Process(request.getfixturevalue("servers").pid("rabbitmq")).cwd())
    zookeeper = dumps.of_zookeeper(request.getfixturevalue("zookeeper_hosts"))
    assert b"committed" in zookeeper
    found = marker.found(
        {
            "log": (debug_log.text + log.read_text()).encode(),
            "PostgreSQL": dumps.of_postgresql(*ALIASES),
            "Redis": dumps.of_redis(),
            "RabbitMQ": dumps.of_files(rabbitmq, "*"),
            "SQLite": dumps.of_files(tmp_path, "project.sqlite3*"),
            "ZooKeeper": zookeeper,
        }
    )
    assert (found if encrypted else marker.expected - found) == set()


def test_reencrypt_leaves_no_marker_or_old_key_in_any_table_or_key(project, backend, settings):
    marker = Markers()
    use_queues(marker)
    run_inline_transactions(marker)
    run_failing_transactions(marker)
    task_handlers.run_locked("failing", failing.s(marker("locked task")), op_id="2")
    with suppress(ValueError):
        runner.run(Continuation.objects.get().id, 1)
    use_values(marker, backend)
    fail_messages(marker)
    observe_once()
    fail_messages(marker)  # these events are not imported yet
    assert caches["WriteBackCache"].flush()
    broker.clear()
    Failure.objects.filter(object="transaction").delete()  # as in an earlier release
    assert run_sql("SELECT 1 FROM concord_event_batch WHERE strpos(body::text, 'marker') > 0")

    def stored():
        return {
            "PostgreSQL": dumps.of_postgresql(*ALIASES),
            "SQLite": dumps.of_sqlite(registry.settings_of("sqlite").using),
            "Redis": dumps.of_redis(),
        }

    key_id, key = secrets.token_hex(6), KEYS["old"]  # other tests leave values in Redis
    for keys in ({key_id: key}, {"new": KEYS["new"], key_id: key}):
        settings.COORDINATION = settings.COORDINATION | {"ENCRYPTION": {"KEYS": keys}}
        output = reencrypt()[1]
        assert marker.found(stored()) == set(), output
    assert [place for place, dump in stored().items() if key_id.encode() in dump] == []
    assert "values are in clear text" not in output  # RabbitMQ's messages cannot be inspected
    assert any(marker("error of confirm") in each.texts["error"] for each in Failure.objects.all())

    observe_once()
    cursors = Cursor.objects.filter(name__startswith="queue:").exclude(epoch="")
    assert {each.epoch[:7] for each in cursors} == {"0:whole"}
    assert not LossReport.objects.exists()
