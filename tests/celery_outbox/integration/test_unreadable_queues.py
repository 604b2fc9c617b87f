"""A queue of RabbitMQ that is down, locked or forbidden is neither empty nor a sign of a loss."""

import secrets
from functools import partial

import pytest
from kombu import Connection

from coordination import conf
from coordination.celery_outbox.sweeper import broker_records
from coordination.celery_outbox.tables import CeleryBroker
from coordination.connections.celery import mailboxes as celery_mailboxes
from coordination.connections.celery import markers as celery_markers
from coordination.connections.celery.broker import Broker, broker_of
from coordination.exceptions import CoordinationError, StoreUnavailable
from tests.support.celery_outbox.stopped_clocks import named
from tests.support.deadlines import GENEROUS_S

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.cases(newest="all")]


@pytest.fixture
def stop_queue(node):
    stopped = []

    def stop(name):
        stopped.append(name)
        node.stop_queue(name)

    yield stop
    for name in stopped:
        node.control("delete_queue", name)


def test_queue_that_is_down_or_locked_is_skipped_and_stops_no_other(rabbit, node, stop_queue):
    down, emptied, locked = (rabbit.declare(suffix) for suffix in ("down", "emptied", "locked"))
    rabbit.sweep()
    for queue in (down, emptied, locked):
        rabbit.send(queue, queue=queue)
    stop_queue(down)
    with node.client() as channel:
        channel.queue_purge(emptied)
        channel.queue_delete(locked)
        channel.queue_declare(locked, exclusive=True)

        rabbit.sweep_twice()

    assert named(state="sent", is_suspect=False) == [down, locked]
    assert named(state="handed_over") == [emptied]


def test_nack_of_a_queue_that_is_down_holds_no_task(rabbit, stop_queue):
    queue = rabbit.declare("down")
    rabbit.send("before", queue=queue)
    stop_queue(queue)

    rabbit.send("first", "second", queue=queue)

    assert named(state="saved") == ["first", "second"]


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("suffix", ["", ".control"])
def test_marker_that_is_down_is_neither_lost_nor_forbidden(rabbit, stop_queue, suffix):
    broker_records.check_for_loss(rabbit.shop.app)
    stop_queue(celery_markers.name_for(conf.current().node) + suffix)

    with pytest.raises(StoreUnavailable):
        broker_records.check_for_loss(rabbit.shop.app)

    assert not CeleryBroker.objects.exclude(loss_us=0).exists()


def test_mailbox_that_is_down_neither_swallows_nor_hides_a_report(rabbit, stop_queue):
    broker, name = broker_of(rabbit.shop.app), f"reports.{secrets.token_hex(4)}"
    put = partial(celery_mailboxes.put, name=name, value="report")
    broker.write(put)
    stop_queue(name)

    for command in (put, partial(celery_mailboxes.drain, name=name, handle=print)):
        with pytest.raises(StoreUnavailable):
            broker.write(command)


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("permissions", [("^own$", ".*", ".*"), (".*", "^$", "^$")])
def test_forbidden_queues_of_concord_stall_nothing(node, permissions):
    user = f"limited{secrets.token_hex(4)}"
    node.control("add_user", user, "secret")
    node.control("set_permissions", user, *permissions)
    broker = Broker(Connection(f"amqp://{user}:secret@127.0.0.1:{node.port}//"))
    read = partial(broker.read, timeout_s=GENEROUS_S)
    may_publish = permissions[1] == ".*"

    def publish():  # which would wait for ever for the confirm of a reopened channel
        if may_publish:
            broker.publish("task", mandatory=False, routing_key="own")

    try:
        publish()
        read(partial(celery_mailboxes.put, name=user, value="report"))
        assert read(partial(celery_mailboxes.drain, name=user, handle=pytest.fail))
        assert not read(partial(celery_markers.plant, name=user))
        publish()
    finally:
        broker.close()
        node.control("delete_user", user)
        with node.client() as channel:
            channel.queue_delete(user)


def test_alarm_blocks_only_one_connection_of_a_workers_reports(node):
    broker = Broker(Connection(node.url))
    name = f"reports.{secrets.token_hex(4)}"
    put = partial(celery_mailboxes.put, name=name, value="report")
    broker.write(put)

    with node.alarm():
        with pytest.raises(CoordinationError):
            broker.write(put)
        with pytest.raises(StoreUnavailable, match="blocks publishers"):
            broker.write(put)

    with node.client() as channel:
        channel.queue_delete(name)
