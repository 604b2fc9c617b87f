"""Evidence that is no worker has a kind of its own, also if release 0.9 has stored or sent it."""

from importlib import import_module

import pytest
from celery import current_app
from django.db import connection

from coordination import conf
from coordination.celery_outbox import queue_workers
from coordination.celery_outbox.queue_workers import WorkerSighting
from coordination.celery_outbox.tables import CeleryWorker
from coordination.celery_outbox.worker import broker_reports
from tests.support.celery_outbox.stopped_clocks import LEASE_US

pytestmark = pytest.mark.django_db(transaction=True)

NAME = "celery@host:41:01234567"
LIVE = WorkerSighting(worker=NAME, up_us=0, prefetch=4, is_receiving=True)


def records():
    return list(CeleryWorker.objects.order_by("id").values_list("kind", "worker"))


def test_live_worker_revives_neither_its_lost_connections_nor_its_late_poll(clocks):
    queue_workers.record(WorkerSighting.of_lost_connection(LIVE, number=1), ["mail"])
    clocks.advance_database(LEASE_US + 1)
    assert (queue_workers.fallen_silent(), queue_workers.silence_us(NAME)) == (set(), 0)
    queue_workers.record(WorkerSighting.of_lost_connection(LIVE, number=2), ["mail"])
    queue_workers.record(WorkerSighting.of_late_poll(LIVE), ["mail"])
    clocks.advance_database(1)
    queue_workers.record(LIVE, ["mail"])

    workers, now_us = queue_workers.read()

    assert sorted((each.kind, each.is_dead(now_us)) for each in workers["mail"]) == [
        ("late_poll", True),
        ("lost_connection", False),
        ("lost_connection", True),
        ("worker", False),
    ]


def test_report_of_release_0_9_is_applied(shop):
    sighting = {
        "worker": NAME,
        "up_us": 1,
        "ago_us": 0,
        "prefetch": 0,
        "claims": False,
        "is_receiving": True,
        "broker": "",
    }
    broker_reports._send(current_app, "default", {"sighting": sighting, "queues": ["mail"]})

    assert broker_reports.apply_all(current_app, "default")
    assert records() == [("worker", NAME)]


def test_migration_converts_the_invented_names_and_back():
    migration = import_module("coordination.migrations.0102_celery_repeats")
    names = [NAME, f"{NAME}:1", f"{NAME}:poll", "without Concord", "sweeper", "old@host:7"]
    for number, name in enumerate(names):
        CeleryWorker.objects.create(
            id=str(number),
            node=conf.current().node,
            worker=name,
            claims=True,
            is_receiving=True,
            **dict.fromkeys(("since_us", "seen_us", "prefetch"), 0),
        )

    with connection.schema_editor() as editor:
        for _ in range(2):
            migration.names_to_kinds(None, editor)
        assert records() == [
            ("worker", NAME),
            ("lost_connection", NAME),
            ("late_poll", NAME),
            ("stranger", ""),
            ("sweeper", ""),
            ("worker", "old@host:7"),
        ]
        migration.kinds_to_names(None, editor)

    assert sorted(records()) == sorted(("worker", name) for name in names)
