"""No outage of the broker fails a caller, and none of the database keeps a task from the broker."""

import psycopg
import pytest
from celery import current_app
from django.db import connection, transaction
from kombu.exceptions import OperationalError

from coordination.celery_outbox.core.row_header import HEADER
from coordination.celery_outbox.sending import publishing
from coordination.celery_outbox.tables import CeleryMessage
from coordination.connections.celery import broker as celery_broker
from tests.support.celery_outbox.in_process import (
    LocalApp,
    states,
    sweep,
)
from tests.support.connections.database_outage import database_outage
from tests.support.connections.postgresql_proxy import PostgresProxy
from tests.support.deadlines import SHORT_S
from tests.support.transactions.ledger import execute
from tests.support.waiting import until

pytestmark = [
    pytest.mark.django_db(transaction=True, databases="__all__"),
    pytest.mark.usefixtures("as_in_production"),
]

HANGS_S = 3600


@pytest.fixture
def fragile(shop, own_redis, settings, monkeypatch):
    """Return an app whose broker and result backend are the server `own_redis`."""
    settings.CELERY_BROKER_URL = own_redis.url
    monkeypatch.setenv("CELERY_BROKER_URL", own_redis.url)
    assert current_app.conf.broker_url == own_redis.url
    local = LocalApp()
    yield local
    local.app.close()


def test_tasks_wait_in_the_outbox_while_the_broker_is_down(fragile, own_redis):
    fragile.echo.delay("forgotten by Redis")
    until(lambda: states() == ["sent"])
    own_redis.kill()

    with transaction.atomic():
        fragile.echo.delay("in a transaction")
    fragile.echo.delay("outside")
    (fragile.echo.s("chain") | fragile.echo.s()).delay()
    sweep()
    until(lambda: states() == ["saved", "saved", "saved", "sent"])

    own_redis.start()
    until(lambda: sweep() or len(fragile.waiting()) == 3)
    assert sorted(fragile.waiting()) == ["chain", "in a transaction", "outside"]


def test_callers_stop_waiting_for_a_silent_broker(fragile, own_redis, monkeypatch):
    fragile.echo.delay("before")
    fragile.wait_for("before")
    own_redis.freeze()
    with monkeypatch.context() as patch:
        patch.setattr(celery_broker, "TIMEOUT_S", SHORT_S)
        patch.setattr(publishing, "PAUSE_S", 0.0)
        patch.setattr(publishing, "LEASE_S", 2 * HANGS_S)
        fragile.echo.delay("notices the outage")
        patch.setattr(celery_broker, "TIMEOUT_S", HANGS_S)

        fragile.echo.delay("tries the broker again")

    own_redis.thaw()
    until(lambda: sweep() or len(set(fragile.waiting())) == 3)


@pytest.mark.parametrize("kind", ["stopped", "read-only"])
def test_task_is_sent_as_celery_does_while_the_database_is_down(shop, kind):
    with database_outage(kind):
        shop.echo.delay("unsaved")

    assert HEADER not in shop.take().headers
    assert states() == []


def test_caller_gets_celerys_error_if_both_are_down(fragile, own_redis):
    own_redis.kill()

    with database_outage("stopped"), pytest.raises(OperationalError):
        fragile.echo.delay("lost")


def test_task_whose_insert_had_no_reply_runs_once(shop, monkeypatch):
    with PostgresProxy(int(connection.settings_dict["PORT"])) as proxy:
        with monkeypatch.context() as patch:
            patch.setitem(connection.settings_dict, "PORT", proxy.port)
            patch.setitem(connection.settings_dict, "HOST", "127.0.0.1")
            shop.echo.delay("first")
            assert shop.run() == "first"
            until(CeleryMessage.objects.filter(sends=1).exists)
            proxy.lose_the_next_reply()
            shop.echo.delay("in doubt")
        assert proxy.lost.is_set()
    sweep()

    shop.wait_for("in doubt", "in doubt")
    first, second = shop.run(), shop.run()
    assert (first, second == first) == ("in doubt", False)
    assert states() == ["succeeded", "succeeded"]


@pytest.mark.parametrize("pool", [1], indirect=True)
def test_transaction_needs_no_second_connection_of_a_pooler(shop, pool):
    with transaction.atomic():
        execute("default", "SELECT 1")
        shop.echo.delay("pooled")

    shop.wait_for("pooled")
    assert shop.run() == "pooled"


@pytest.mark.parametrize("pool", [1], indirect=True)
def test_full_pooler_fails_no_caller_and_loses_no_task(shop, pool):
    with psycopg.connect(**connection.get_connection_params()) as rival:
        with transaction.atomic():
            shop.echo.delay("committed")
            transaction.on_commit(lambda: rival.execute("SELECT 1"))
        shop.echo.delay("outside")
        assert "outside" in shop.waiting()
    sweep()

    results = [shop.run() for _ in shop.waiting()]
    assert sorted(each for each in results if isinstance(each, str)) == ["committed", "outside"]
