"""Saved bulk operations act on a fixed set of messages and survive their process."""

import json
import secrets
import subprocess
import sys
from collections.abc import Callable
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
from django.utils import timezone

from coordination import queue
from coordination.exceptions import (
    InvalidArgument,
    NotSupportedByStore,
    OutcomeUnknown,
    QueueFull,
    StoreUnavailable,
)
from coordination.queues import operations
from coordination.queues.api import Queue
from coordination.queues.bulk import runner
from coordination.queues.bulk.steps import STEP_SIZE
from coordination.queues.bulk.tables import BulkAction, BulkState, QueueSweep
from coordination.queues.operations import BulkRequest, QueueRef
from tests.support.connections import frozen_redis
from tests.support.databases import ALIASES
from tests.support.queues.consumption import drained

freeze_redis = frozen_redis.freeze_redis

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)
BY: dict[str, Any] = {"actor": "ann", "reason": "the address book was empty"}
ROOT = Path(__file__).parents[3]
FROZEN = ["redis", "postgresql", "sqlite"]


@pytest.fixture(params=FROZEN)
def using(request: pytest.FixtureRequest) -> str:
    alias: str = request.getfixturevalue(f"{request.param}_queues")
    return alias


@pytest.fixture
def q(using: str) -> Queue:
    return queue(f"op:{secrets.token_hex(5)}", using=using)


@pytest.fixture
def redis_queue() -> Queue:
    return queue(f"op:{secrets.token_hex(5)}", using="redis")


def ref_of(of: Queue) -> QueueRef:
    return QueueRef(store=of.store.alias, name=of.name)


def request_for(
    of: Queue, verb: BulkAction = BulkAction.PURGE, *, at_most: int = 10_000, to: str = ""
) -> BulkRequest:
    op = secrets.token_hex(8)
    return BulkRequest(op=op, verb=verb, place=ref_of(of), at_most=at_most, to=to)


def dead_letter(of: Queue, number: int) -> None:
    of.publish_many(range(number))
    for each in of.reserve(batch=number):
        each.reject(error="no such address")


def test_purge_affects_at_most_the_count_shown_and_nothing_later(q: Queue) -> None:
    q.publish_many(range(3 * STEP_SIZE))
    wanted = request_for(q, at_most=3 * STEP_SIZE)
    begun = operations.start_bulk(wanted, within_s=0, **BY)
    q.publish_many(["later"] * 50)
    assert (begun.state, begun.done) == (BulkState.RUNNING, STEP_SIZE)
    ended = operations.start_bulk(wanted, **BY)
    assert (ended.state, ended.done) == (BulkState.DONE, 3 * STEP_SIZE)
    assert {each.body for each in q.reserve(batch=100)} == {"later"}

    other = operations.start_bulk(request_for(q, at_most=20), **BY)
    assert (other.state, other.done) == (BulkState.DONE, 0), "what is taken stays"


def test_messages_beyond_at_most_are_kept(q: Queue) -> None:
    q.publish_many(range(70))
    ended = operations.start_bulk(request_for(q, at_most=50), **BY)
    assert (ended.state, ended.done, q.stats().ready) == (BulkState.DONE, 50, 20)


def test_redrive_requeues_dead_letters(q: Queue) -> None:
    dead_letter(q, 30)
    ended = operations.start_bulk(request_for(q, BulkAction.REDRIVE), **BY)
    stats = q.stats()
    assert (ended.state, ended.done) == (BulkState.DONE, 30)
    assert (stats.ready, stats.dead) == (30, 0)


@pytest.mark.cases(ci=1)
def test_redrive_fails_if_dead_letter_queue_is_removed(q: Queue) -> None:
    dead_letter(q, STEP_SIZE + 1)
    wanted = request_for(q, BulkAction.REDRIVE)
    operations.start_bulk(wanted, within_s=0, **BY)
    q.redeclare(dead_letter=None)
    assert runner.advance_all() == 0, "the sweeper survives the error"
    ended = operations.get_bulk(wanted.op)
    assert (ended.state, ended.done) == (BulkState.FAILED, STEP_SIZE)
    assert "dead-letter queue" in ended.error


def test_move_goes_to_the_named_queue(q: Queue, using: str) -> None:
    to = queue(f"{q.name}:to", using=using)
    q.publish_many(range(5))
    ended = operations.start_bulk(request_for(q, BulkAction.MOVE, to=to.name), **BY)
    assert (ended.done, q.stats().held, to.stats().ready) == (5, 0, 5)
    with pytest.raises(InvalidArgument):
        operations.start_bulk(request_for(q, BulkAction.MOVE, to=q.name), **BY)


def test_sweeper_continues_an_unfinished_operation(q: Queue) -> None:
    q.publish_many(range(2 * STEP_SIZE + 7))
    wanted = request_for(q)
    operations.start_bulk(wanted, within_s=0, **BY)
    while runner.advance_all():
        pass
    ended = operations.get_bulk(wanted.op)
    assert (ended.state, ended.done, q.stats().ready) == (BulkState.DONE, 2 * STEP_SIZE + 7, 0)
    assert ended.ended_at is not None


def test_unrecorded_step_is_not_applied_twice(q: Queue) -> None:
    q.publish_many(range(2 * STEP_SIZE))
    wanted = request_for(q, at_most=2 * STEP_SIZE)
    before = operations.start_bulk(wanted, within_s=0, **BY)
    runner.advance_all()
    # Reset the row as if the process had died between the step and the commit.
    QueueSweep.objects.filter(op=wanted.op).update(
        done=before.done, steps=before.steps, cursor=before.cursor, state=BulkState.RUNNING
    )
    q.publish("later")
    while runner.advance_all():
        pass
    ended = operations.get_bulk(wanted.op)
    assert (ended.state, ended.done) == (BulkState.DONE, 2 * STEP_SIZE)
    assert [each.body for each in q.reserve(batch=10)] == ["later"]


def test_sweeper_does_not_start_an_operation(q: Queue) -> None:
    q.publish("x")
    wanted = request_for(q)
    QueueSweep.objects.create(
        op=wanted.op,
        verb="purge",
        store=q.store.alias,
        queue=q.name,
        **{"at_most": 10_000, "state": BulkState.RUNNING, **BY},
    )
    assert runner.advance_all() == 0
    assert q.stats().ready == 1
    assert operations.start_bulk(wanted, **BY).done == 1, "repeating the request starts it"


def test_repeated_op_is_idempotent_and_rejects_other_requests(q: Queue) -> None:
    q.publish_many(range(3))
    wanted = request_for(q, at_most=3)
    operations.start_bulk(wanted, **BY)
    q.publish("later")
    again = operations.start_bulk(wanted, **BY)
    assert (again.done, q.stats().ready) == (3, 1)
    with pytest.raises(InvalidArgument, match=wanted.op):
        operations.start_bulk(
            BulkRequest(op=wanted.op, verb=BulkAction.PURGE, place=ref_of(q), at_most=4), **BY
        )
    assert q.stats().ready == 1


def test_stopped_operation_shows_progress_and_can_resume(q: Queue) -> None:
    q.publish_many(range(2 * STEP_SIZE))
    wanted = request_for(q)
    operations.start_bulk(wanted, within_s=0, **BY)
    stopped = operations.stop_bulk(wanted.op, actor="bob")
    runner.advance_all()
    assert (stopped.state, stopped.done, stopped.ended_by) == (BulkState.STOPPED, STEP_SIZE, "bob")
    assert q.stats().ready == STEP_SIZE
    ended = operations.resume_bulk(wanted.op, actor="ann")
    assert (ended.state, ended.done, q.stats().ready) == (BulkState.DONE, 2 * STEP_SIZE, 0)


@pytest.mark.cases(ci=1)
def test_redrive_into_full_queue_waits_and_continues(using: str) -> None:
    q = queue(f"op:{secrets.token_hex(5)}", using=using, max_length=STEP_SIZE + 10)
    dead_letter(q, STEP_SIZE + 10)
    q.publish_many(range(5))
    wanted = request_for(q, BulkAction.REDRIVE)
    first = operations.start_bulk(wanted, within_s=0, **BY)
    assert (first.state, first.done) == (BulkState.RUNNING, STEP_SIZE)
    for _ in range(2):
        runner.advance(wanted.op, within_s=0)
    waits = operations.get_bulk(wanted.op)
    assert (waits.state, waits.done) == (BulkState.RUNNING, STEP_SIZE + 5)
    assert waits.error.startswith("queue_full")
    assert waits.due_at > timezone.now()
    drained(q)
    assert operations.resume_bulk(wanted.op, actor="ann").state == BulkState.DONE
    assert q.stats().dead == 0


def test_operation_fails_if_first_step_finds_queue_full(using: str) -> None:
    q = queue(f"op:{secrets.token_hex(5)}", using=using, max_length=2)
    dead_letter(q, 2)
    q.publish_many(["a", "b"])
    wanted = request_for(q, BulkAction.REDRIVE)
    with pytest.raises(QueueFull):
        operations.start_bulk(wanted, **BY)
    assert operations.get_bulk(wanted.op).state == BulkState.FAILED
    assert (q.stats().ready, q.stats().dead) == (2, 2)


@pytest.mark.parametrize(
    "change",
    [{"at_most": 0}, {"op": "short"}, {"op": "with space inside"}, {"verb": BulkAction.MOVE}],
)
def test_invalid_request_is_rejected_and_not_saved(
    redis_queue: Queue, change: dict[str, Any]
) -> None:
    redis_queue.publish("x")
    wanted = request_for(redis_queue)
    fields = {word: getattr(wanted, word) for word in ("op", "verb", "place", "at_most", "to")}
    with pytest.raises(ValueError, match=r"`op` must|at_most must|name"):
        operations.start_bulk(BulkRequest(**fields | change), **BY)
    for unsaid in ({"actor": ""}, {"reason": "short"}):
        with pytest.raises(InvalidArgument):
            operations.start_bulk(wanted, **BY | unsaid)
    assert not QueueSweep.objects.exists()
    assert redis_queue.stats().ready == 1


def test_outage_during_first_step_is_recorded(
    redis_queue: Queue, freeze_redis: Callable[[], None]
) -> None:
    redis_queue.publish("x")
    wanted = request_for(redis_queue)
    freeze_redis()
    with pytest.raises((StoreUnavailable, OutcomeUnknown)):
        operations.start_bulk(wanted, **BY)
    row = operations.get_bulk(wanted.op)
    assert row.state in {BulkState.FAILED, BulkState.STOPPED}
    assert row.error
    assert row.done == 0


def test_outage_during_later_step_postpones_the_operation(
    redis_queue: Queue, freeze_redis: Callable[[], None]
) -> None:
    redis_queue.publish_many(range(2 * STEP_SIZE))
    wanted = request_for(redis_queue)
    operations.start_bulk(wanted, within_s=0, **BY)
    freeze_redis()
    assert runner.advance_all() == 0
    row = operations.get_bulk(wanted.op)
    assert (row.state, row.done, row.failures) == (BulkState.RUNNING, STEP_SIZE, 1)
    assert row.due_at > timezone.now()


def test_pause_and_resume_report_whether_they_changed_anything(q: Queue) -> None:
    held = {"publishing": False, "consuming": True}
    assert operations.pause(ref_of(q), **held, **BY)
    assert not operations.pause(ref_of(q), **held, **BY)
    stats = q.stats()
    assert (stats.publishing_paused, stats.consuming_paused) == (False, True)
    assert operations.resume(ref_of(q), **BY)
    assert not operations.resume(ref_of(q), **BY)
    with pytest.raises(InvalidArgument):
        operations.pause(ref_of(q), publishing=False, consuming=False, **BY)


def test_single_message_is_discarded_moved_or_requeued(q: Queue, using: str) -> None:
    dead_letter(q, 3)
    letters = QueueRef(store=using, name=f"{q.name}.dlq")
    first, second, third = (each.id for each in queue(letters.name, using=using).peek(3))
    assert operations.requeue(ref_of(q), first, **BY)
    assert not operations.requeue(ref_of(q), first, **BY)
    assert operations.discard(letters, second, **BY)
    assert not operations.discard(letters, second, **BY)
    assert operations.move(letters, third, to=f"{q.name}:to", **BY)
    found = operations.find_message(ref_of(q), first)
    assert found is not None
    assert found.body == 0
    assert operations.find_message(letters, second) is None
    with pytest.raises(InvalidArgument):
        operations.discard(letters, third, actor="ann", reason="no")


def test_rabbitmq_operation_stops_after_an_abandoned_step(rabbitmq_queues: str) -> None:
    q = queue(f"op:{secrets.token_hex(5)}", using=rabbitmq_queues)
    q.publish_many(range(STEP_SIZE + 20))
    wanted = request_for(q)
    first = operations.start_bulk(wanted, within_s=0, **BY)
    assert (first.state, first.done) == (BulkState.RUNNING, STEP_SIZE)
    long_ago = timezone.now() - 2 * runner.ABANDONED_AFTER - timedelta(seconds=1)
    QueueSweep.objects.update(stepping=True, stepped_at=long_ago)
    runner.advance_all()
    row = operations.get_bulk(wanted.op)
    assert row.state == BulkState.STOPPED
    assert "unknown" in row.error
    assert operations.resume_bulk(wanted.op, actor="ann").state == BulkState.DONE
    for call in (
        lambda: operations.pause(ref_of(q), publishing=True, consuming=True, **BY),
        lambda: operations.discard(ref_of(q), "x", **BY),
        lambda: operations.find_message(ref_of(q), "x"),
    ):
        with pytest.raises(NotSupportedByStore):
            call()


def test_next_sweeper_continues_after_one_is_killed_mid_step(
    postgresql_queues: str, process_environment: dict[str, str], tmp_path: Path
) -> None:
    q = queue(f"op:{secrets.token_hex(5)}", using=postgresql_queues)
    q.publish_many(range(3 * STEP_SIZE))
    wanted = request_for(q, at_most=3 * STEP_SIZE)
    operations.start_bulk(wanted, within_s=0, **BY)
    q.publish_many(["later"] * 5)
    (tmp_path / "queue.sweep.step.after.arm").write_text(json.dumps({"action": "kill"}))
    failing = {"CONCORD_FAILPOINTS_DIR": str(tmp_path), "FAILPOINTS": "1"}
    command = [sys.executable, "manage.py", "concord", "sweep", "--once"]
    killed = subprocess.run(
        command, env=process_environment | failing, cwd=ROOT, check=False, timeout=60
    )
    stood = operations.get_bulk(wanted.op)
    subprocess.run(command, env=process_environment, cwd=ROOT, check=True, timeout=60)
    subprocess.run(command, env=process_environment, cwd=ROOT, check=True, timeout=60)

    ended = operations.get_bulk(wanted.op)
    assert killed.returncode == -9
    assert (stood.state, stood.done) == (BulkState.RUNNING, STEP_SIZE), "its step was not noted"
    assert (ended.state, ended.done) == (BulkState.DONE, 3 * STEP_SIZE)
    assert {each.body for each in drained(q)} == {"later"}
