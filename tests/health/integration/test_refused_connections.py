"""A process whose own connection still works sees that its server refuses new ones."""

from contextlib import closing

import pytest
from celery import Celery
from django.db import connections

from coordination.exceptions import StoreUnavailable
from coordination.health import reachability
from coordination.health.api import read_health, reset_health
from coordination.health.causes import SERVER_CAUSES, Cause
from coordination.health.probes import connection_trial
from coordination.health.probes.broker_check import BrokerConnection
from tests.support.databases import WITH_LEDGERS
from tests.support.waiting import until

pytestmark = WITH_LEDGERS


@pytest.fixture(autouse=True)
def _without_delays(monkeypatch):
    monkeypatch.setattr(connection_trial, "EVERY_S", 0)
    monkeypatch.setattr(reachability, "CONFIRM_S", 0)
    reset_health()
    yield
    reset_health()


def outages():
    problems = read_health(fresh=True).problems
    return [problem for problem in problems if problem.cause in SERVER_CAUSES]


@pytest.mark.parametrize("alias", ["bank_a", "default"])
def test_a_full_database(alias):
    alter = f'ALTER DATABASE "{connections[alias].settings_dict["NAME"]}" CONNECTION LIMIT'
    assert not outages()
    with connections[alias].cursor() as cursor:
        cursor.execute(f"{alter} 1")
        try:
            (problem,) = until(outages)
            until(lambda: Cause.HEURISTIC not in read_health(fresh=True).unknown, "facts are read")
        finally:
            cursor.execute(f"{alter} -1")

    assert str(problem.title) == f"The database {alias} is running, but its connections are full"
    until(lambda: not outages())


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(
    ("option", "value", "fix"),
    [("maxclients", 1, "maxclients"), ("requirepass", "new", "password")],
)
def test_a_redis_store_and_broker(settings, own_redis, option, value, fix):
    store = {"BACKEND": "redis", "LOCATION": own_redis.url}
    stores = settings.COORDINATION["STORES"] | {"other": store}
    settings.COORDINATION = settings.COORDINATION | {"STORES": stores}
    broker = BrokerConnection(Celery(broker=own_redis.url, set_as_current=False))
    assert not outages()
    with closing(broker), own_redis.client() as client:
        broker.ping()
        broker.connect()
        client.config_set(option, value)

        (problem,) = until(outages)
        with pytest.raises(StoreUnavailable, match=r"(?i)max number of clients|authentication"):
            broker.connect()

    assert fix in str(problem.fix)
