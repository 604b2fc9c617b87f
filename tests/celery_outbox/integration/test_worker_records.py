"""What a worker's main process writes, and what the sweeper makes of it, with stopped clocks."""

import queue
from contextlib import contextmanager
from dataclasses import replace

import pytest
from django.db import transaction

from coordination.celery_outbox import queue_workers
from coordination.celery_outbox.core.states import CeleryState
from coordination.celery_outbox.core.transitions import MessageEvent
from coordination.celery_outbox.queue_workers import WorkerSighting
from coordination.celery_outbox.run_endings import RunEnding
from coordination.celery_outbox.sweeper import surroundings
from coordination.celery_outbox.tables import CeleryMessage
from coordination.celery_outbox.worker import broker_reports, recorder
from coordination.celery_outbox.worker.recorder import DatabaseRecorder, NoClaim, release_of
from coordination.celery_outbox.worker.repository import (
    ClaimedMessages,
    ClaimRequest,
    GrantedClaim,
    Refusal,
)
from tests.support.celery_outbox.stopped_clocks import (
    LEASE_US,
    SECOND_US,
    named,
    numbered,
    row,
    rows,
)
from tests.support.waiting import DEADLINE_S

pytestmark = pytest.mark.django_db(transaction=True)

HOLD_US = 300 * SECOND_US
BATCH = 3
FIRST_RUN = GrantedClaim(crashes=0, previous_worker="", has_payload=True)


def claim_of(name, owner=None):
    names = {"id": row(name).id, "task_id": name, "owner": owner or name, "copy_id": "copy"}
    flags = dict.fromkeys(("may_rerun", "has_once", "is_redelivered"), False)
    return ClaimRequest(task="task", retries=0, worker="worker", **names, **flags)


def ending_of(name, state=CeleryState.SUCCEEDED, **values):
    event = MessageEvent.END_RUN
    return RunEnding(
        using="default", id=row(name).id, owner=name, event=event, state=state, **values
    )


def claimed():
    return ClaimedMessages("default")


def hold(*names, worker="holder"):
    ids = [row(name).id for name in names]
    claimed().hold(ids, holder=queue_workers.holder_token(worker), hold_us=HOLD_US)


@contextmanager
def running_recorder():
    running = DatabaseRecorder("default", renew=lambda _: None, on_change=lambda: None)
    try:
        yield running
    finally:
        running.stop()


def verdicts(running, *claims):
    received = queue.SimpleQueue()
    for claim in claims:
        running.claim(claim, received.put)
    return [received.get(timeout=DEADLINE_S) for _ in claims]


def test_batch_gives_each_row_its_own_values(outbox):
    outbox.send("ok", "bad", "next", "taken")
    for name in ("ok", "bad", "taken"):
        claimed().claim(claim_of(name))
    endings = [ending_of("ok"), ending_of("bad", CeleryState.RETRIED, error="KeyError")]
    claims = [replace(claim_of("next"), may_rerun=True), claim_of("taken", "second")]

    assert claimed().end_and_claim(endings, claims) == ({"ok", "bad"}, {"next": FIRST_RUN})
    assert set(rows().values_list("task_id", "state", "error", "owner", "may_rerun", "starts")) == {
        ("ok", "succeeded", "", "ok", False, 1),
        ("bad", "retried", "KeyError", "bad", False, 1),
        ("next", "running", "", "next", True, 1),
        ("taken", "running", "", "taken", False, 1),
    }


def test_batch_skips_a_locked_row_instead_of_waiting(outbox):
    outbox.send("locked", "free")
    claims = [claim_of("locked"), claim_of("free")]

    with transaction.atomic():
        list(rows("locked").select_for_update())
        assert claimed().end_and_claim([], claims) == (set(), {"free": FIRST_RUN})


@pytest.mark.parametrize("count", [BATCH - 1, BATCH, BATCH + 1, 2 * BATCH + 1])
def test_recorder_claims_and_ends_each_row_on_both_sides_of_a_batch(outbox, monkeypatch, count):
    monkeypatch.setattr(recorder, "BATCH_SIZE", BATCH)
    names = numbered(count)
    outbox.send(*names, "last")
    claims, endings, last = [*map(claim_of, names)], [*map(ending_of, names)], claim_of("last")

    with running_recorder() as running:
        assert verdicts(running, *claims) == [FIRST_RUN] * count
        for ending in endings:
            running.end(ending)
        verdicts(running, last)

        assert named(state="succeeded", starts=1) == names
        assert running.open_claims == {"last": last.id}


def test_recorder_grants_one_of_two_copies_and_outlasts_a_value_that_cannot_be_stored(outbox):
    outbox.send("twice", "next")
    unstorable = replace(claim_of("twice", "third"), id="0" * 32, retries=2**40)
    claims = [claim_of("twice"), claim_of("twice", "second"), unstorable, claim_of("next")]

    with running_recorder() as running:
        found = verdicts(running, *claims)

    assert found == [FIRST_RUN, Refusal.SECOND_COPY, NoClaim.UNRECORDED, FIRST_RUN]


@pytest.mark.parametrize("is_late", [False, True])
def test_released_claim_counts_as_no_start_even_if_it_arrives_late(outbox, is_late):
    outbox.send("released")
    claim = claim_of("released")
    steps = [lambda: claimed().claim(claim), lambda: claimed().finish(release_of(claim, "default"))]

    for step in reversed(steps) if is_late else steps:
        step()

    assert named(state="sent", starts=0, started_us=0, worker="") == ["released"]
    assert claimed().claim(claim_of("released", "next")) == FIRST_RUN


@pytest.mark.guarantee(name="celery-outbox")
def test_message_that_was_dropped_as_a_copy_of_a_released_claim_is_sent_again(outbox):
    outbox.drop("returned")
    claim = claim_of("returned")
    claimed().claim(claim)
    assert claimed().claim(claim_of("returned", "next worker")) is Refusal.SECOND_COPY
    claimed().finish(release_of(claim, "default"))
    hold("returned")  # the next worker has listed it just before its drop
    claimed().end_holds([claim.id], holder=queue_workers.holder_token("holder"))

    outbox.sweep_twice()

    assert named(state="sent", sends=2, reason="returned") == ["returned"]


def test_held_row_is_rewritten_after_half_its_lease(outbox, clocks):
    outbox.send("held")
    hold("held")
    due_us = clocks.now_us + HOLD_US

    clocks.advance_database(HOLD_US // 2)
    hold("held")
    assert row("held").due_us == due_us
    clocks.advance_database(1)
    hold("held")
    assert row("held").due_us == clocks.now_us + HOLD_US


def test_hold_ends_when_the_message_leaves_or_its_worker_has_been_silent_for_a_lease(
    outbox, clocks
):
    outbox.send("left", "of the silent", "of the live")
    hold("left", "of the silent", worker="silent")
    hold("of the live", worker="live")
    outbox.see_worker("silent")
    began_us = clocks.now_us
    ids = [row("left").id, row("of the live").id]
    claimed().end_holds(ids, holder=queue_workers.holder_token("silent"))
    assert named(due_us=began_us + LEASE_US) == ["left"]

    for step_us, held in ((LEASE_US - 1, ["of the live", "of the silent"]), (1, ["of the live"])):
        clocks.advance_database(step_us)
        outbox.see_worker("live")
        surroundings.watch()
        assert named(due_us=began_us + HOLD_US) == held


@pytest.mark.guarantee(name="celery-outbox")
def test_sweeper_reads_the_reports_of_a_cut_off_worker_before_it_gives_a_run_up(outbox, shop):
    outbox.send("ended", "live", "silent")
    for name in named():
        claimed().claim(claim_of(name))
    outbox.sweep(LEASE_US)
    running, endings = [row("live").id], [ending_of("ended")]
    broker_reports.send_runs(shop.app, "default", worker="worker", running=running, endings=endings)

    outbox.sweep(LEASE_US)

    assert dict(rows().values_list("task_id", "state")) == {
        "ended": "succeeded",
        "live": "running",
        "silent": "lost",
    }


def test_report_of_a_worker_without_claims_keeps_its_messages_from_being_sent_again(outbox, shop):
    outbox.drop("taken")
    broker_reports._send(shop.app, "default", {"not": "a report"})
    sighting = WorkerSighting(worker="builder", up_us=0, claims=False, is_receiving=True)
    broker_reports.send_sighting(shop.app, "default", sighting, [shop.queue])

    outbox.sweep_twice()

    assert named(state="handed_over", sends=1) == ["taken"]


def test_claim_is_flushed_in_a_batch_of_unflushed_endings(outbox, monkeypatch):
    outbox.send("ended", "next")
    claimed().claim(claim_of("ended"))
    statements, messages = [], claimed()
    run_statement = messages._sql.rows

    def note(sql, **params):
        statements.append(sql)
        return run_statement(sql, **params)

    monkeypatch.setattr(messages._sql, "rows", note)

    messages.end_and_claim([ending_of("ended", is_flushed=False)], [claim_of("next")])

    assert ["{unflushed}" in sql for sql in statements] == [False]


@pytest.mark.django_db(transaction=True, databases="__all__")
def test_holds_of_a_silent_worker_end_in_every_database(outbox, shop, clocks):
    with transaction.atomic(using="bank_a"):
        shop.echo.delay("held")
    held = CeleryMessage.objects.using("bank_a")
    holder = queue_workers.holder_token("silent")
    ClaimedMessages("bank_a").hold([held.get().id], holder=holder, hold_us=HOLD_US)
    outbox.see_worker("silent")
    clocks.advance_database(LEASE_US)

    surroundings.watch()

    assert held.get().due_us == clocks.now_us


def test_expired_task_among_celerys_revoked_ids_is_left_to_its_own_ending(outbox, clocks):
    outbox.send("expired", "in time", "without expiry")
    rows("expired").update(expires_us=clocks.now_us)
    rows("in time").update(expires_us=clocks.now_us + 1)

    ClaimedMessages("default").revoke(["expired", "in time", "without expiry"])

    assert named(state="revoked") == ["in time", "without expiry"]
