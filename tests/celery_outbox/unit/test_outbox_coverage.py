"""What counts as evidence that the Celery outbox protects a broker or a queue."""

import pytest
from celery import Celery
from kombu import Queue
from kombu.common import Broadcast

from coordination.celery_outbox.core.loss_rules import (
    LEASE_US,
    WORKER_RETENTION_US,
    QueueWorker,
    RecordKind,
)
from coordination.celery_outbox.operator import outbox_coverage
from coordination.celery_outbox.operator.outbox_coverage import BrokerWatch, Protection
from coordination.connections.celery.markers import BrokerMarker, MarkerState

NOW_US = 10 * WORKER_RETENTION_US
NAME = "celery@web1:41:0123abcd"


def worker(name=NAME, *, ago_us=0, **changes):
    values = {"prefetch": 4, "claims": True, "is_receiving": True} | changes
    return QueueWorker(id=name, since_us=0, seen_us=NOW_US - ago_us, name=name, **values)


def describe(*, declared=("mail",), **workers):
    return outbox_coverage.describe_queues(workers, declared=declared, now_us=NOW_US)


@pytest.mark.parametrize(
    ("marker", "watch", "protection"),
    [
        ({}, {}, Protection.PROTECTED),
        ({"server_id": ""}, {"server_id": "none"}, Protection.PROTECTED),
        ({}, {"ago_us": LEASE_US}, Protection.PROTECTED),
        ({}, {"ago_us": LEASE_US + 1}, Protection.UNPROTECTED),
        ({}, None, Protection.UNPROTECTED),
        ({"server_id": ""}, {"server_id": ""}, Protection.UNPROTECTED),
        ({"state": MarkerState.LOST}, {}, Protection.UNPROTECTED),
        ({"server_id": "restarted"}, {}, Protection.UNPROTECTED),
        ({"evictions": None}, {}, Protection.LIMITED),
        (None, {}, Protection.LIMITED),
    ],
)
def test_loss_is_noticed_only_with_a_marker_and_a_recent_check(marker, watch, protection):
    if marker is not None:
        intact = {"state": MarkerState.PRESENT, "server_id": "a", "evictions": 0}
        marker = BrokerMarker(**intact | marker)
    if watch is not None:
        watch = BrokerWatch(**{"ago_us": 0, "server_id": "a"} | watch)

    fact = outbox_coverage.describe_broker(marker, watch, marker_name="m", within_us=LEASE_US)

    assert fact.protection is protection


def test_only_live_claiming_workers_are_named():
    (fact,) = describe(
        mail=[
            worker(),
            worker("busy@web2:42:0123abcd", is_receiving=False),
            worker("dead@web3:43:0123abcd", ago_us=LEASE_US + 1),
            worker("stopped@web4:44:0123abcd", prefetch=0, is_receiving=False),
        ]
    )

    assert fact.protection is Protection.PROTECTED
    assert fact.text == "the queue 'mail' is covered by 'busy@web2:42', 'celery@web1:41'"


@pytest.mark.parametrize("kind", [RecordKind.LOST_CONNECTION, RecordKind.LATE_POLL])
def test_record_of_a_broken_connection_covers_nothing(kind):
    (fact,) = describe(mail=[worker(kind=kind, is_receiving=False)])

    assert fact.protection is Protection.UNPROTECTED


def test_worker_that_records_no_runs_leaves_its_queue_uncovered():
    (fact,) = describe(mail=[worker(), worker("old@web2", claims=False, prefetch=0)])

    assert fact.protection is Protection.UNPROTECTED


def test_queue_without_any_worker_is_only_a_note_beside_a_covered_one():
    dead, retired = worker(ago_us=LEASE_US + 1), worker(ago_us=WORKER_RETENTION_US + 1)

    facts = describe(bills=[worker()], mail=[], news=[dead], old=[retired])

    assert [fact.protection for fact in facts] == ["protected", "limited", "unprotected"]
    assert [fact.protection for fact in describe(mail=[])] == ["unprotected"]


def test_queues_that_belong_to_one_worker_are_left_out():
    dead = [worker(ago_us=LEASE_US + 1)]

    assert describe(**{Broadcast("all").name: dead, "celery@web1.dq2": dead}) == []


def test_names_cannot_control_the_terminal():
    (fact,) = describe(**{"a\x1b[2J\n": [worker("b\x1b[2J\n")]})

    assert fact.text.isprintable()


@pytest.mark.parametrize(
    "routes",
    [
        {"a": {"queue": "mail"}, "b": {"exchange": "x"}},
        {"a": "mail"},
        {"a": {"queue": Queue("mail")}},
        ("builtins.print", print, {"a": {"queue": "mail"}}),
        ([("a", {"queue": "mail"})],),
    ],
)
def test_declared_queues_include_those_of_each_form_of_routes(routes):
    app = Celery("shop", broker="memory://", set_as_current=False)
    app.conf.update(task_routes=routes, task_queues=[Queue("celery"), Queue("bank.call")])

    assert outbox_coverage._declared_queues(app) == {"celery", "mail"}
