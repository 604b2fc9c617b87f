"""Each limit of `@once`, on both of its sides."""

from types import SimpleNamespace

import pytest
from django.db import OperationalError

from coordination import once
from coordination.celery_outbox.once import running
from coordination.connections import database_waits
from coordination.exceptions import HandlerCrashed
from coordination.queues.inbox import repository
from coordination.queues.inbox.repository import Claim
from tests.support.celery_outbox.in_process import effects, write
from tests.support.celery_outbox.stopped_clocks import (
    INSTANT_S,
    LEASE_US,
    named,
    rows,
)
from tests.support.transactions.ledger import execute

pytestmark = pytest.mark.django_db(transaction=True)

CRASHES_MAX = 5
OUTAGES_MAX = 5


@pytest.fixture(autouse=True)
def _no_pauses(monkeypatch):
    monkeypatch.setattr(database_waits, "PAUSE_S", 0.0)


def credit_task(shop, then=lambda: None):
    @shop.task(name="shop.credit")
    @once
    def credit(name):
        write(name)
        then()
        return name

    return credit


def lose_connection():
    execute("default", "SELECT pg_terminate_backend(pg_backend_pid())")


@pytest.mark.guarantee(name="celery-outbox")
def test_task_is_not_started_again_after_five_crashes(outbox, shop):
    outbox.send("four", "five", task=credit_task(shop))
    rows("four").update(crashes=CRASHES_MAX - 1)
    rows("five").update(crashes=CRASHES_MAX)

    assert shop.run() == "four"
    assert isinstance(shop.run(), HandlerCrashed)
    assert effects() == named(state="succeeded") == ["four"]
    assert named(state="failed", error="HandlerCrashed") == ["five"]


def test_task_that_had_committed_succeeds_despite_five_crashes(outbox, shop):
    credit = credit_task(shop)
    outbox.send("committed", task=credit)
    shop.run()
    outbox.send("committed", task=credit)
    rows().update(crashes=CRASHES_MAX)

    assert shop.run() == "committed"
    assert effects() == ["committed"]


@pytest.mark.parametrize("outages", [OUTAGES_MAX, OUTAGES_MAX + 1])
def test_function_runs_again_after_five_outages_but_not_six(outbox, shop, outages):
    starts = []

    def start():
        starts.append(len(starts))
        if len(starts) <= outages:
            lose_connection()

    outbox.send("credit", task=credit_task(shop, start))
    result = shop.run()

    assert len(starts) == OUTAGES_MAX + 1
    if outages > OUTAGES_MAX:
        assert (isinstance(result, OperationalError), effects()) == (True, [])
    else:
        assert (result, effects()) == ("credit", ["credit"])


def test_outages_before_the_function_has_started_do_not_count(outbox, shop, monkeypatch):
    claim, claims = repository.claim, []

    def claim_in_outage(*args, **kwargs):
        claims.append(len(claims))
        if len(claims) <= OUTAGES_MAX + 2:
            lose_connection()
        return claim(*args, **kwargs)

    monkeypatch.setattr(repository, "claim", claim_in_outage)
    outbox.send("credit", task=credit_task(shop))

    assert (shop.run(), effects()) == ("credit", ["credit"])


@pytest.mark.parametrize(
    ("silent_us", "ended_at_ms"), [(2 * LEASE_US, []), (2 * LEASE_US + 1, [3_000, 6_000])]
)
def test_rerun_checks_every_three_seconds_whether_the_first_worker_is_gone(
    outbox, shop, clocks, monkeypatch, silent_us, ended_at_ms
):
    pauses_s = [3 - INSTANT_S, INSTANT_S] * 2
    claim, ended = repository.claim, []

    def pause(_):
        clocks.now_s += pauses_s.pop(0)

    def claim_after_pauses(*args, **kwargs):
        return Claim.BUSY if pauses_s else claim(*args, **kwargs)

    monkeypatch.setattr(running, "time", SimpleNamespace(sleep=pause))
    monkeypatch.setattr(repository, "claim", claim_after_pauses)
    monkeypatch.setattr(repository, "end_attempt", lambda _, **how: ended.append(how))
    outbox.send("credit", task=credit_task(shop))
    rows().update(worker="silent")
    outbox.see_worker("silent", ago_us=silent_us)
    outbox.see_worker("live")

    assert shop.run() == "credit"
    assert [each["older_than_ms"] for each in ended] == ended_at_ms
