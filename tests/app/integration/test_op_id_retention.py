"""The stores keep the result of a call with an op id for OP_ID_TTL, whatever unit they count in."""

import time

import pytest
from django.db import connections, transaction

from coordination import counter, fenced_value, queue
from tests.support.connections.own_redis import as_only_store
from tests.support.databases import ALIASES

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

TTL_S = 200_000
ABOUT_THE_TTL = pytest.approx(TTL_S, rel=0.01)


def add(using):
    counter("retained", using=using).add(1, op_id="once")


def publish(using):
    queue("retained", using=using).publish("x", op_id="once")


def publish_through_outbox(using):
    with transaction.atomic():
        publish(using)


def add_to_window(using):
    counter.window("retained", per=1, using=using).add(1, op_id="once")


def set_fenced_value(using):
    fenced_value("retained", using=using).set("x", token=1, op_id="once")


@pytest.mark.guarantee(name="idempotency")
@pytest.mark.cases(quick="all")
@pytest.mark.parametrize(
    "write", [add, publish, publish_through_outbox, add_to_window, set_fenced_value]
)
def test_redis_keeps_the_result_for_op_id_ttl(own_redis, settings, write):
    as_only_store(own_redis, settings, OP_ID_TTL=TTL_S)
    write("redis")
    with own_redis.client() as client:
        assert max(client.ttl(key) for key in client.scan_iter()) == ABOUT_THE_TTL


@pytest.mark.guarantee(name="idempotency")
@pytest.mark.cases(quick="all")
@pytest.mark.parametrize("vendor", ["postgresql", "sqlite"])
@pytest.mark.parametrize(
    ("write", "table"), [(add, "concord_counter_answer"), (publish, "concord_queue_answer")]
)
def test_database_keeps_the_result_for_op_id_ttl(request, settings, vendor, write, table):
    using = request.getfixturevalue(f"{vendor}_queues")
    settings.COORDINATION = settings.COORDINATION | {"OP_ID_TTL": TTL_S}
    write(using)
    with connections[settings.COORDINATION["STORES"][using]["USING"]].cursor() as cursor:
        cursor.execute(f"SELECT max(until_us) FROM {table}")
        (until_us,) = cursor.fetchone()
    assert until_us / 1_000_000 - time.time() == ABOUT_THE_TTL
