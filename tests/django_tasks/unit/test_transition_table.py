"""The table of a task's states keeps the backend's guarantees."""

from itertools import product

import pytest

from coordination.django_tasks.core.attempt_rules import other_worker_delay_ms, was_released
from coordination.django_tasks.core.transitions import (
    TaskEvent,
    TaskFacts,
    TaskState,
    allows,
    state_from,
)
from coordination.queues.core.stall_rules import QUIET_S


def events_of(state):
    return {event.name for event in TaskEvent if allows(state, event)}


def test_every_row_has_exactly_one_state():
    rows = product(["READY", "RUNNING", "FAILED", "SUCCESSFUL"], *[[False, True]] * 5)
    assert {state_from(TaskFacts(*row)) for row in rows} == set(TaskState)


def test_success_is_final():
    assert not events_of(TaskState.SUCCESSFUL)


def test_cancelled_task_starts_only_after_a_retry():
    assert events_of(TaskState.CANCELLED) == {"RETRY", "SUCCEED"}


def test_only_a_worker_changes_a_running_task():
    of_workers = {"START", "HEARTBEAT", "SUCCEED", "STOP", "FAIL", "FAIL_FINALLY", "POSTPONE"}
    assert events_of(TaskState.RUNNING) == of_workers


def test_wait_for_another_worker_is_bounded_and_counts_as_a_stall():
    assert 0 < other_worker_delay_ms(-5) < other_worker_delay_ms(1_799) < QUIET_S * 1000
    assert other_worker_delay_ms(1_800) is None


@pytest.mark.parametrize(
    ("receipt", "was_last", "expected"),
    [("1.b", False, True), ("2.b", False, False), ("1.b", True, False)],
)
def test_release_is_recognized_by_the_attempts_number(receipt, was_last, expected):
    assert was_released(earlier_receipt="1.a", receipt=receipt, was_last=was_last) is expected
