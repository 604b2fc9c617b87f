"""What a failed or discarded row keeps, and for how long."""

import pytest

from coordination.base.portable_sql import PortableSql
from coordination.celery_outbox import row_changes
from coordination.celery_outbox.operator.arguments import masked_line
from coordination.celery_outbox.operator.failures import error_line_of
from coordination.celery_outbox.operator.samples import ended_since
from coordination.celery_outbox.sweeper import job, surroundings
from tests.support.celery_outbox.stopped_clocks import (
    DAY_US,
    SECOND_US,
    named,
    row,
    rows,
)
from tests.support.security.key_rotation import KEYS

pytestmark = pytest.mark.django_db(transaction=True)


def raise_error(name):
    raise ValueError(f"no tariff for {name}")


def fail(worker, *names):
    task = worker.task("plain", raise_error)
    for name in names:
        worker.deliver(name, task=task)
        worker.jobs[name].finish()
        worker.settle()


def configure(settings, **values):
    settings.COORDINATION = settings.COORDINATION | values


def kept(name):
    return [(masked_line(each), error_line_of(each)) for each in rows(name)]


@pytest.mark.parametrize(
    ("ttl_s", "sends", "forgotten_days", "pruned_days"),
    [(None, 1, 7, 7), (None, 2, 7, 30), (43_200, 1, 0.5, 1), (0, 1, 0, 1)],
)
def test_arguments_and_error_last_for_their_ttl_and_the_row_for_a_second_copy(
    worker, outbox, settings, ttl_s, sends, forgotten_days, pruned_days
):
    configure(settings, **({} if ttl_s is None else {"CELERY_FAILED_TTL": ttl_s}))
    fail(worker, "order")
    rows().update(sends=sends)
    now_us = outbox.clocks.now_us
    latest = ended_since("default", ["failed"], since_us=now_us - 1, now_us=now_us, limit=5)
    assert len(latest.rows("id")) == 1

    if forgotten_days:
        outbox.sweep(round(forgotten_days * DAY_US) - 1)
        assert kept("order") == [('"order"', "ValueError: no tariff for order")]
        outbox.sweep(1)
    if pruned_days > forgotten_days:
        outbox.sweep(round((pruned_days - forgotten_days) * DAY_US) - 1)
        assert kept("order") == [(None, "ValueError")]
        assert row_changes.send_again(rows()) == 0
        outbox.sweep(1)
    assert kept("order") == []


def test_error_and_arguments_are_encrypted(worker, outbox, settings):
    configure(settings, ENCRYPTION={"KEYS": KEYS})
    fail(worker, "order")

    assert b"order" not in bytes(row("order").failure) + bytes(row("order").payload)
    assert kept("order") == [('"order"', "ValueError: no tariff for order")]
    configure(settings, ENCRYPTION=None)
    assert (row_changes.send_again(rows()), named(state="failed")) == (0, ["order"])


def test_longest_traceback_reaches_the_row(worker):
    def raise_many(_):
        raise ExceptionGroup("all", [ValueError("\N{GRINNING FACE}" * 9_000)] * 9)

    worker.deliver("long", task=worker.task("plain", raise_many))
    worker.jobs["long"].finish()
    worker.settle()

    assert 4_096 < len(row("long").failure) < 40_000


def test_failed_task_is_sent_again_only_once_and_a_discard_deletes_its_data(worker, outbox, shop):
    fail(worker, "again", "discarded")
    ended_us = row("discarded").ended_us
    outbox.clocks.advance_database(SECOND_US)

    assert [row_changes.send_again(rows("again")) for _ in range(2)] == [1, 0]
    assert row_changes.discard(rows("discarded")) == 1
    outbox.sweep()

    assert shop.waiting() == ["again"]
    assert (kept("discarded"), row("discarded").ended_us) == ([(None, "ValueError")], ended_us)


@pytest.fixture
def results(shop, monkeypatch):
    """The result backend of the app with which the sweeper works."""
    monkeypatch.setattr(surroundings, "projects_app", lambda: shop.app)
    return shop.app.backend


def test_discard_revokes_only_a_task_that_has_neither_a_result_nor_a_retry(outbox, results):
    names = [f"{outbox.shop.queue} {name}" for name in ("waiting", "finished", "retried")]
    outbox.send(*names)
    results.mark_as_failure(names[1], OSError())
    assert row_changes.discard(rows()) == 3
    outbox.send(names[2])
    rows().filter(state="discarded").update(created_us=1)
    assert PortableSql("default").value(job.job().work.sql) is not None

    outbox.sweep()

    assert [results.get_state(name) for name in names] == ["REVOKED", "FAILURE", "PENDING"]
    assert named(state="discarded", payload=None) == sorted(names)


@pytest.mark.parametrize("is_back", [True, False])
def test_discard_outlasts_a_result_backend_that_is_down_for_up_to_a_day(
    outbox, shop, results, own_redis, is_back
):
    shop.app.conf.result_backend = own_redis.url
    shop.app.conf.result_backend_transport_options = {"retry_policy": {"max_retries": 0}}
    vars(shop.app._local).pop("backend")
    outbox.send("waiting")
    row_changes.discard(rows())
    own_redis.kill()

    outbox.sweep()
    assert row("waiting").payload is not None
    if is_back:
        own_redis.start()
    outbox.sweep(32 * SECOND_US if is_back else DAY_US)

    assert row("waiting").payload is None
    assert not is_back or shop.app.backend.get_state("waiting") == "REVOKED"
