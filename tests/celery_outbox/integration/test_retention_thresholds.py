"""How long rows and the records of workers stay, and the batches in which they change."""

from dataclasses import replace

import pytest

from coordination import conf
from coordination.base.portable_sql import PortableSql
from coordination.celery_outbox import queue_workers, row_changes, row_sql
from coordination.celery_outbox.core.states import CeleryState
from coordination.celery_outbox.queue_workers import WorkerSighting
from coordination.celery_outbox.sweeper import repository, surroundings
from coordination.celery_outbox.tables import CeleryWorker
from coordination.workers.heartbeats.types import (
    LastHeartbeat,
    ProcessKind,
    ProcessReports,
    ProcessStatus,
)
from tests.support.celery_outbox.stopped_clocks import (
    DAY_US,
    LEASE_US,
    SECOND_US,
    named,
    numbered,
    rows,
)

pytestmark = pytest.mark.django_db(transaction=True)

BATCH = 3
COUNTS = (BATCH - 1, BATCH, BATCH + 1, 2 * BATCH + 1)
COPY_US = 30 * DAY_US
AWAITING_OPERATOR = ["held", "lost"]
MAY_HAVE_A_COPY = ["discarded", "revoked"]
LEFT_THE_BROKER = [
    "expired",
    "failed",
    "handed_over",
    "ignored",
    "postponed",
    "retried",
    "succeeded",
]


def end(outbox, state, *names, **columns):
    outbox.lose(*names)
    rows(*names).update(is_suspect=True, **columns)
    sql = f"UPDATE {row_sql.TABLE} SET {row_sql.ending(CeleryState(state))} WHERE task_id {{among}}"
    PortableSql("default").change(sql, among=names)


def prune_at(outbox, time_us):
    """Return the tasks whose rows stay until just before that time, and no longer."""
    before = named()
    end(outbox, "succeeded", "due")
    rows("due").update(due_us=0)
    outbox.sweep(time_us - 1 - outbox.clocks.now_us)
    assert named() == before
    outbox.sweep(1)
    return sorted(set(before) - set(named()))


def workers(shop):
    return sorted(CeleryWorker.objects.filter(queue=shop.queue).values_list("worker", flat=True))


def test_ended_row_stays_a_day_or_30_days_if_a_copy_may_arrive(outbox, clocks):
    ended_us = clocks.now_us
    for state in AWAITING_OPERATOR + MAY_HAVE_A_COPY + LEFT_THE_BROKER:
        end(outbox, state, state)
    end(outbox, "succeeded", "sent twice", sends=2)
    end(outbox, "revoked", "with an ETA", eta_us=ended_us + 2 * DAY_US)
    assert named(payload__isnull=False) == ["failed", *AWAITING_OPERATOR]
    assert named(ended_us=ended_us, is_suspect=False) == named()

    assert prune_at(outbox, ended_us + DAY_US) == [s for s in LEFT_THE_BROKER if s != "failed"]
    assert prune_at(outbox, ended_us + 7 * DAY_US) == ["failed"]
    assert prune_at(outbox, ended_us + COPY_US) == [*MAY_HAVE_A_COPY, "sent twice"]
    assert prune_at(outbox, ended_us + COPY_US + 2 * DAY_US) == ["with an ETA"]
    assert prune_at(outbox, ended_us + 3650 * DAY_US) == []
    assert named(payload__isnull=False) == AWAITING_OPERATOR


@pytest.mark.parametrize("ttl_us", [COPY_US - SECOND_US, COPY_US + SECOND_US])
def test_op_id_ttl_lengthens_the_wait_for_a_copy_but_never_shortens_it(
    outbox, clocks, settings, ttl_us
):
    ttl_s = ttl_us // SECOND_US
    settings.COORDINATION = settings.COORDINATION | {
        "OP_ID_TTL": ttl_s,
        "TRANSACTIONS": settings.COORDINATION.get("TRANSACTIONS", {}) | {"RETENTION": ttl_s},
    }
    end(outbox, "succeeded", "sent once")
    end(outbox, "succeeded", "sent twice", sends=2)
    end(outbox, "revoked", "revoked")

    assert dict(rows().values_list("task_id", "due_us")) == {
        "sent once": clocks.now_us + ttl_us,
        "sent twice": clocks.now_us + max(ttl_us, COPY_US),
        "revoked": clocks.now_us + max(ttl_us, COPY_US),
    }


def test_each_ended_state_alone_wakes_the_sweeper(outbox):
    for state in MAY_HAVE_A_COPY + LEFT_THE_BROKER:
        end(outbox, state, state)
        assert (outbox.sweep(COPY_US), named()) == (1, [])


def test_pruning_takes_one_batch_a_step(outbox, monkeypatch):
    monkeypatch.setattr(repository, "BATCH_SIZE", BATCH)
    for count in COUNTS:
        end(outbox, "retried", "retried")
        end(outbox, "succeeded", *numbered(count - 1))
        for left in range(count, 0, -BATCH):
            assert rows().count() == left
            assert outbox.sweep(DAY_US) == min(left, BATCH)
        assert named() == []


def test_row_that_changes_during_the_pruning_stays(outbox, clocks, monkeypatch):
    change = PortableSql.change

    def change_late(self, sql, **params):
        if sql is repository._PRUNE:
            rows("claimed").update(state="running")
            rows("ended again").update(due_us=clocks.now_us + 1)
        return change(self, sql, **params)

    end(outbox, "handed_over", "claimed", "ended again", "untouched")
    monkeypatch.setattr(PortableSql, "change", change_late)
    outbox.sweep(DAY_US)

    assert named() == ["claimed", "ended again"]


def test_operator_changes_batches_whole(outbox, shop, monkeypatch):
    monkeypatch.setattr(row_changes, "BATCH_SIZE", BATCH)
    for count in COUNTS:
        names = numbered(count)
        end(outbox, "held", "not selected", *names, losses=5, crashes=5, owner="purged")

        assert row_changes.send_again(rows(*names)) == count
        assert named(state="saved", losses=0, crashes=0, ended_us=0, owner="") == names
        outbox.sweep()
        assert shop.waiting() == names
        assert row_changes.discard(rows(*names)) == count
        outbox.sweep()
        assert named(state="discarded", payload=None) == names
        rows().delete()


@pytest.mark.parametrize(
    ("change", "changed"),
    [
        (row_changes.send_again, ["failed", *AWAITING_OPERATOR]),
        (row_changes.discard, ["failed", *AWAITING_OPERATOR, "no payload", "saved", "sent"]),
    ],
)
def test_operator_changes_no_running_or_ended_row(outbox, monkeypatch, change, changed):
    render = PortableSql.render

    def claim_first(*args):
        rows("claimed meanwhile").update(state="running")
        return render(*args)

    outbox.lose(*map(str, CeleryState), "no payload", "claimed meanwhile")
    for state in CeleryState:
        rows(str(state)).update(state=state)
    rows("no payload").update(state="lost", payload=None)
    rows("claimed meanwhile").update(state="held")
    rows().update(due_us=1)
    monkeypatch.setattr(PortableSql, "render", claim_first)

    assert change(rows()) == len(changed)
    assert named(due_us__gt=1) == changed


def test_former_worker_is_pruned_after_a_day(outbox, shop, clocks):
    outbox.see_worker("first", up_us=2 * DAY_US)
    outbox.see_worker("former")

    clocks.advance_database(DAY_US)
    surroundings.watch()
    assert workers(shop) == ["first", "former"]
    clocks.advance_database(1)
    surroundings.watch()
    assert workers(shop) == ["first"]


def test_workers_are_pruned_a_batch_at_a_time(outbox, shop, clocks, monkeypatch):
    monkeypatch.setattr(queue_workers, "_BATCH", BATCH)
    outbox.see_worker("first", up_us=2 * DAY_US)
    for count in COUNTS:
        for name in numbered(count):
            outbox.see_worker(name)
        clocks.advance_database(2 * DAY_US)
        for left in range(count, 0, -BATCH):
            assert len(workers(shop)) == 1 + left
            surroundings.watch()
        assert workers(shop) == ["first"]


def test_sighting_renews_a_record_and_adds_the_missing_ones(clocks):
    began_us = clocks.now_us
    first = WorkerSighting(worker="w", up_us=7, ago_us=3, prefetch=4, is_receiving=True)
    queue_workers.record(first, ["old", "left"])
    clocks.advance_database(LEASE_US)
    second = replace(first, up_us=0, ago_us=1, prefetch=8, is_receiving=False)
    queue_workers.record(second, ["old", "new"])
    queue_workers.record(replace(first, claims=False), ["left"])

    found, now_us = queue_workers.read()

    assert now_us == clocks.now_us
    assert {queue: sorted(each[1:6] for each in found[queue]) for queue in found} == {
        "old": [(began_us - 10, now_us - 1, 8, True, False)],
        "new": [(now_us - 1, now_us - 1, 8, True, False)],
        "left": [
            (began_us - 10, began_us - 3, 4, True, True),
            (now_us - 10, now_us - 3, 4, False, True),
        ],
    }
    assert [queue_workers.silence_us(each) for each in ("w", "unknown")] == [1, 0]
    CeleryWorker.objects.update(node=f"not {conf.current().node}")
    assert (queue_workers.read()[0], queue_workers.silence_us("w")) == ({}, 0)


def test_workers_that_do_not_announce_themselves_are_copied_from_heartbeats(
    shop, clocks, monkeypatch
):
    def heartbeat(name, kind=ProcessKind.WORKER, **fields):
        report = ProcessStatus(kind=kind, host="h", pid=1, queues=(shop.queue,), up_ms=5, **fields)
        return LastHeartbeat(name=name, ago_ms=2, report=report)

    # The ages of real heartbeats would not be exact.
    reports = ProcessReports(
        heartbeats=[
            heartbeat("older"),
            heartbeat("idle", claims_messages=True),
            heartbeat("announced", claims_messages=True, announces_queues=True),
            heartbeat("consumer", ProcessKind.CONSUME),
        ],
        shutdowns=[heartbeat("stopped", claims_messages=True)],
    )
    monkeypatch.setattr(type(surroundings.get_heartbeat_store()), "read_reports", lambda _: reports)

    for copy in (
        surroundings.watch,
        lambda: surroundings.read([shop.queue], surroundings.addresses()),
    ):
        CeleryWorker.objects.all().delete()
        copy()
        copied = CeleryWorker.objects.filter(
            seen_us=clocks.now_us - 2_000, since_us=clocks.now_us - 7_000
        )
        assert sorted(copied.values_list("worker", "claims", "is_receiving")) == [
            ("idle", True, True),
            ("older", False, True),
            ("stopped", True, False),
        ]
