"""What RabbitMQ's policies do to Concord's own queues passes for no loss of the broker's data."""

import json
import secrets
from contextlib import contextmanager, suppress

import pytest
from amqp.exceptions import NotFound
from celery import Celery
from kombu import Connection

from coordination.celery_outbox.sweeper import broker_records
from coordination.connections.celery import mailboxes as celery_mailboxes
from coordination.connections.celery import markers as celery_markers
from tests.support.waiting import pass_time, until

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.cases(newest="all")]


class WatchedBroker:
    """The test run's RabbitMQ, with a marker that no other test has."""

    def __init__(self, node, name):
        self.node = node
        self.app = Celery(set_as_current=False)
        self.marker = f"concord.{name}.marker"
        self.control = f"{self.marker}.control"

    def has_lost(self):
        return bool(broker_records.check_for_loss(self.app).loss_us)

    def count(self, queue):
        with self.node.client() as channel, suppress(NotFound):
            return channel.queue_declare(queue, passive=True).message_count
        return None

    def delete(self, *queues, exchange=False):
        with self.node.client() as channel:
            for queue in queues:
                channel.queue_delete(queue)
            if exchange:
                channel.exchange_delete(self.marker)

    def purge(self, queue):
        with self.node.client() as channel:
            channel.queue_purge(queue)

    @contextmanager
    def policy(self, definition):
        pattern = f"^{self.marker}"
        self.node.control("set_policy", self.marker, pattern, json.dumps(definition))
        try:
            yield
        finally:
            self.node.control("clear_policy", self.marker)


@pytest.fixture
def broker(node, settings, monkeypatch):
    name = "n" + secrets.token_hex(4)
    settings.COORDINATION = settings.COORDINATION | {"CELERY_OUTBOX": True, "NODE": name}
    monkeypatch.setenv("CELERY_BROKER_URL", node.url)
    monkeypatch.setattr(celery_markers, "RECHECK_S", 0.1)
    watched = WatchedBroker(node, name)
    yield watched
    watched.delete(watched.marker, watched.control, exchange=True)
    watched.app.close()


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(
    "definition",
    [
        {"message-ttl": 300},
        {"message-ttl": 0},
        {"expires": 500},
        {"max-length": 0},
        {"max-length": 0, "overflow": "reject-publish"},
        {"max-length": 1, "overflow": "reject-publish", "message-ttl": 300},
    ],
    ids=json.dumps,
)
def test_marker_that_a_policy_removes_is_no_loss(broker, definition):
    with broker.policy(definition):
        for _ in range(2):  # as when the sweeper is stopped for longer than the policy allows
            assert not broker.has_lost()
            if "expires" in definition:
                pass_time(1)  # a look at the queue would postpone its expiry
            until(lambda: not broker.count(broker.marker))
        assert not any(broker.has_lost() for _ in range(30))


def test_policy_hides_no_loss(broker):
    with broker.policy({"message-ttl": 3_600_000, "expires": 3_600_000, "max-length": 1}):
        assert not broker.has_lost()
        broker.purge(broker.marker)  # which leaves what a restart does

        assert broker.has_lost()


def test_marker_without_its_control_is_no_loss_and_both_are_planted_again(broker):
    broker.has_lost()
    broker.purge(broker.control)
    broker.purge(broker.marker)

    assert not broker.has_lost()
    assert (broker.count(broker.control), broker.count(broker.marker)) == (1, 2)


def test_emptied_broker_is_a_loss_also_after_doctor_has_looked(broker):
    broker.has_lost()
    broker.delete(broker.marker, broker.control, exchange=True)
    with Connection(broker.node.url) as connection:
        assert not celery_markers.inspect(connection, name=broker.marker).is_present

    assert broker.has_lost()


@pytest.mark.parametrize("has_expired", [False, True])
def test_marker_of_release_0_9_gets_its_companions(broker, has_expired):
    broker.has_lost()
    broker.delete(broker.control, exchange=True)
    if has_expired:
        broker.purge(broker.marker)

    assert not broker.has_lost()
    broker.purge(broker.marker)
    assert broker.has_lost()


def test_report_that_cannot_be_applied_uses_up_no_delivery_limit(node, monkeypatch):
    name = f"reports.{secrets.token_hex(4)}"
    received = []

    def fail(_value):
        raise OSError("the database is down")

    with node.client() as channel, Connection(node.url) as connection:
        arguments = {"x-queue-type": "quorum", "x-delivery-limit": 1}
        channel.queue_declare(name, durable=True, auto_delete=False, arguments=arguments)
        # RabbitMQ 3.10 has no default type of queue, and refuses another declaration.
        monkeypatch.setattr(celery_mailboxes, "declare", lambda *_: 0)

        def has_failed():
            try:
                return not celery_mailboxes.drain(connection, name=name, handle=fail)
            except OSError:
                return True

        try:
            celery_mailboxes.put(connection, name=name, value="report")
            for _ in range(4):
                until(has_failed)
            until(
                lambda: (
                    celery_mailboxes.drain(connection, name=name, handle=received.append)
                    and received
                )
            )
        finally:
            channel.queue_delete(name)

    assert received == ["report"]


def test_control_from_before_a_policy_does_not_outlive_a_new_marker(broker):
    broker.has_lost()
    with broker.policy({"message-ttl": 300}):
        broker.purge(broker.marker)
        loss_us = broker_records.check_for_loss(broker.app).loss_us
        until(lambda: not broker.count(broker.marker))

        assert broker_records.check_for_loss(broker.app).loss_us == loss_us
