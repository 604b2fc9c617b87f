"""Behaviour after a PostgreSQL failover: the old primary is dead, silent or now a standby."""

import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import timedelta
from functools import partial
from typing import Any
from urllib.parse import urlsplit

import pytest
from django.apps import apps
from django.conf import settings
from django.contrib import admin
from django.core.management import call_command
from django.db import DatabaseError, connections, transaction
from django.db.models import Model
from django.test import override_settings
from django.utils import timezone
from pytest_django import DjangoDbBlocker, Settings

from coordination import counter, distributed_transaction, lock, participant, queue
from coordination.connections.django_db import database
from coordination.connections.django_db.database import Statement, StatementError
from coordination.connections.django_db.deadlines import translate_connection_errors
from coordination.connections.django_db.lifecycle import close_old_connections
from coordination.connections.postgresql import listener, pool
from coordination.connections.postgresql.pool import PostgreSQLPool
from coordination.exceptions import StoreUnavailable
from coordination.health.doctor import database as database_probe
from coordination.transactions.execution import worker
from coordination.transactions.participants import registry
from coordination.transactions.stores.tables import Branch
from tests.support.connections.losing_proxy import LosingProxy
from tests.support.connections.postgresql_pair import Pair, pair
from tests.support.databases import ALIASES
from tests.support.threads import disconnected
from tests.support.transactions import broker, ledger
from tests.support.waiting import until
from tests.support.workers.beats import beating

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

OURS = "ours"
NEEDS = frozenset({"xa"})
WRITE = "UPDATE ledger SET amount = amount + 1 RETURNING amount"


@contextmanager
def alias(servers: Pair, ports: int | str) -> Iterator[None]:
    """Add the alias OURS: a database of these servers, on one or several ports."""
    url, usual = urlsplit(servers.url), connections["default"].settings_dict
    several = str(ports).split(",")
    wanted = {"target_session_attrs": "read-write"} if len(several) > 1 else {}
    connections.settings[OURS] = usual | {
        "NAME": url.path[1:],
        "USER": url.username,
        "PASSWORD": url.password,
        "HOST": ",".join(["127.0.0.1"] * len(several)),
        "PORT": ports,
        "OPTIONS": usual["OPTIONS"] | wanted,
    }
    try:
        yield
    finally:
        connections[OURS].close()
        listener.stop_all()
        pool.drop_all()
        del connections[OURS], connections.settings[OURS]


def coordination() -> dict[str, Any]:
    """Return settings in which OURS is a store and its participants run in workers."""
    usual = settings.COORDINATION
    stores = usual["STORES"] | {OURS: {"BACKEND": "database", "USING": OURS}}
    return usual | {"STORES": stores, "PARTICIPANTS": [("test.*", "bank")]}


@pytest.fixture(scope="module")
def both(django_db_setup: None, django_db_blocker: DjangoDbBlocker) -> Iterator[Pair]:
    """Start a primary and its standby, with Concord's tables and a ledger."""
    with django_db_blocker.unblock(), pair() as servers:
        with alias(servers, servers.primary.port), override_settings(COORDINATION=coordination()):
            call_command("migrate", "coordination", database=OURS, verbosity=0)
            ledger.execute(OURS, "CREATE TABLE ledger AS SELECT 1 AS id, 100 AS amount")
        servers.join()
        yield servers


@pytest.fixture
def address(both: Pair) -> Iterator[LosingProxy]:
    """Point OURS at a proxy, which at first leads to the standby."""
    with LosingProxy(both.standby.port) as proxy, alias(both, proxy.port):
        yield proxy


def test_django_connection_to_a_standby_reconnects_to_the_primary(
    both: Pair, address: LosingProxy
) -> None:
    database.run(OURS, Statement("SELECT 1"))
    address.lead_to(both.primary.port)

    with pytest.raises(StoreUnavailable, match="read-only transaction"):
        database.run(OURS, Statement(WRITE))
    assert database.run(OURS, Statement(WRITE))[0].status == "UPDATE 1"


def test_a_pool_that_leads_to_a_standby_finds_the_primary(both: Pair, address: LosingProxy) -> None:
    pool = PostgreSQLPool(OURS, store=OURS)
    pool.rows("SELECT 1", (), deadline_ms=5_000)
    address.lead_to(both.primary.port)

    assert len(pool.rows(WRITE, (), deadline_ms=5_000)) == 1


def test_standby_rejects_a_write_without_applying_it(address: LosingProxy) -> None:
    with pytest.raises(StoreUnavailable, match="read-only transaction"):
        PostgreSQLPool(OURS, store=OURS).rows(WRITE, (), deadline_ms=5_000)
    with (
        pytest.raises(StoreUnavailable, match="read-only transaction"),
        translate_connection_errors(OURS),
    ):
        ledger.execute(OURS, WRITE)


def test_doctor_distinguishes_standby_from_primary(both: Pair, address: LosingProxy) -> None:
    (message,) = database_probe.probe(OURS, NEEDS).messages
    assert message.id == "concord.E136"

    connections[OURS].close()
    address.lead_to(both.primary.port)
    assert database_probe.probe(OURS, NEEDS).messages == ()


def test_doctor_reports_an_asynchronous_standby(both: Pair) -> None:
    def lags() -> bool:
        return "asynchronous standbys: 1" in database_probe.probe(OURS, NEEDS).detail

    with alias(both, both.primary.port):
        assert not lags()
        both.primary.set("synchronous_standby_names", "")
        until(lags, "the setting is read")
        both.primary.set("synchronous_standby_names", "*")
        until(lambda: not lags(), "the setting is read")


def test_close_old_connections_closes_a_standby_connection(
    both: Pair, address: LosingProxy
) -> None:
    with pytest.raises(DatabaseError, match="read-only transaction"):
        ledger.execute(OURS, WRITE)
    address.lead_to(both.primary.port)

    close_old_connections()
    assert ledger.execute(OURS, WRITE)


def test_a_callers_own_read_only_transaction_keeps_its_connection(both: Pair) -> None:
    with alias(both, both.primary.port), transaction.atomic(using=OURS):
        ledger.execute(OURS, "SET TRANSACTION READ ONLY")
        with pytest.raises(StatementError), transaction.atomic(using=OURS):
            database.run(OURS, Statement(WRITE))
        assert ledger.amount(OURS)


def test_unresponsive_host_is_skipped(both: Pair) -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        ports = f"{silent.getsockname()[1]},{both.primary.port}"
        with alias(both, ports):
            pool = PostgreSQLPool(OURS, store=OURS)
            assert pool.rows("SELECT 1", (), deadline_ms=4_000) == [(1,)]
            pool.drop()
            silent.accept()[0].close()

            # The next connection tries the server that responded first.
            assert pool.rows("SELECT 1", (), deadline_ms=10_000) == [(1,)]
            silent.setblocking(False)
            with pytest.raises(BlockingIOError):
                silent.accept()


def test_pool_moves_from_a_standby_to_the_next_host(both: Pair) -> None:
    with alias(both, f"{both.standby.port},{both.primary.port}"):
        del connections.settings[OURS]["OPTIONS"]["target_session_attrs"]
        assert len(PostgreSQLPool(OURS, store=OURS).rows(WRITE, (), deadline_ms=5_000)) == 1


@pytest.fixture
def add() -> Iterator[str]:
    """Register a participant that changes the ledger of OURS."""
    before = dict(registry._registry)
    participant("test.ours.add", using=OURS)(lambda ctx: ledger.execute(OURS, WRITE))
    yield "test.ours.add"
    registry._registry.clear()
    registry._registry.update(before)


@override_settings(COORDINATION=coordination())
def test_participant_that_hit_a_standby_is_retried_on_the_primary(
    both: Pair, address: LosingProxy, add: str
) -> None:
    tx = distributed_transaction("late", wait=False, deadline=60)
    tx.enlist(add)
    tx.enlist("test.a.add", cents=1)
    tx.submit()
    worker.prepare(tx.gid, [1])
    address.lead_to(both.primary.port)

    worker.prepare(tx.gid, [1])
    assert Branch.objects.get(transaction=tx.gid, seq=1).vote == "yes"
    tx.cancel()
    worker.finish(tx.gid, [1])


@override_settings(COORDINATION=coordination())
def test_primitives_and_prepared_branches_survive_a_failover(both: Pair, add: str) -> None:
    ports = f"{both.primary.port},{both.standby.port}"
    with ledger.ledgers(), alias(both, ports):
        tx = distributed_transaction("move", wait=False, deadline=60)
        tx.enlist(add)
        tx.enlist("test.a.add", cents=1)
        tx.submit()
        worker.prepare(tx.gid, [1])
        amount = ledger.amount(OURS)
        queue("letters", using=OURS).publish("sent before")
        counter("letters", using=OURS).add(1)
        with lock("box", ttl=1, using=OURS) as previous:
            pass  # the release is asynchronous, so the failover may lose it

        both.fail_over()

        worker.prepare(tx.gid, [2])
        worker.finish(tx.gid, [1, 2])  # as the sweeper would, because the connection was dead
        assert tx.result(until="applied") == "committed"
        assert ledger.amount(OURS) == amount + 1
        with lock("box", using=OURS) as grant:
            assert grant.token > previous.token
        assert counter("letters", using=OURS).add(1) == 2
        (message,) = queue("letters", using=OURS).reserve()
        assert message.body == "sent before"
        message.ack()
    both.join()


@override_settings(COORDINATION=coordination())
def test_resent_prepare_does_not_vote_before_the_standby_has_the_branch(
    both: Pair, add: str
) -> None:
    """A branch is in pg_prepared_xacts while its PREPARE still waits for the standby."""

    def waiting() -> int:
        return len(both.primary.ask("SELECT 1 FROM pg_stat_activity WHERE wait_event = 'SyncRep'"))

    with ledger.ledgers(), alias(both, both.primary.port):
        tx = distributed_transaction("unreplicated", wait=False, deadline=60)
        tx.enlist(add)
        tx.enlist("test.a.add", cents=1)
        tx.submit()
        branch = Branch.objects.filter(transaction=tx.gid, seq=1)
        prepare = partial(disconnected, partial(worker.prepare, tx.gid, [1]))
        both.standby.stop()
        with ThreadPoolExecutor(2) as workers:
            try:
                workers.submit(prepare)
                until(lambda: waiting() == 1, "PREPARE waits for the standby")
                resent = workers.submit(prepare)
                until(lambda: resent.done() or waiting() > 1, "the resent request ran")
                vote_without_standby = branch.get().vote
            finally:
                both.standby.start()
        prepare()
        vote_with_standby = branch.get().vote
        tx.cancel()
        worker.finish(tx.gid, [1])

    assert (vote_without_standby, vote_with_standby) == (None, "yes")


class BeatRouter:
    """Routes django-celery-beat's models to OURS."""

    def db_for_read(self, model: type[Model], **_: object) -> str | None:
        return OURS if model._meta.app_label == "django_celery_beat" else None

    db_for_write = db_for_read


@pytest.fixture
def beat_app(settings: Settings) -> None:
    """Install django-celery-beat, without leaving its models in the admin of later tests."""
    settings.INSTALLED_APPS = [*settings.INSTALLED_APPS, "django_celery_beat"]
    models = apps.get_app_config("django_celery_beat").get_models()
    admin.site.unregister([model for model in models if admin.site.is_registered(model)])


@pytest.mark.usefixtures("beat_app")
def test_beat_scheduler_reconnects_from_a_standby(both: Pair, settings: Settings) -> None:
    settings.DATABASE_ROUTERS = [BeatRouter()]
    from django_celery_beat.models import IntervalSchedule, PeriodicTask

    from coordination.workers.database_beat import SharedDatabaseScheduler

    broker.clear()
    with alias(both, both.primary.port):
        call_command("migrate", "django_celery_beat", database=OURS, verbosity=0)
        often = IntervalSchedule.objects.create(every=1, period=IntervalSchedule.HOURS)
        last_run = timezone.now() - timedelta(hours=2)
        PeriodicTask.objects.create(
            name="late", task="late", interval=often, queue="test.beats", last_run_at=last_run
        )
    with LosingProxy(both.standby.port) as proxy, alias(both, proxy.port):
        connections.settings[OURS]["CONN_MAX_AGE"] = None
        scheduler = SharedDatabaseScheduler(beating(every_s=3600))
        until(lambda: bool(PeriodicTask.objects.count()), "it has the task")
        scheduler.tick()
        assert broker.messages("test.beats") == []
        proxy.lead_to(both.primary.port)
        scheduler.tick()
        scheduler.tick()
    assert [each.task for each in broker.messages("test.beats")] == ["late"]
    broker.clear()
