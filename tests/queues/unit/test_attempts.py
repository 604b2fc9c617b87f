"""The states of an attempt, and what follows from them."""

import pytest

from coordination.queues.core.attempt import AttemptProgress
from coordination.queues.core.attempt_rules import AttemptState, HandlerExit, may_commit, outcome
from coordination.queues.core.types import SettleAction, Settlement

ACK = Settlement("receipt", SettleAction.ACK)
RELEASE = Settlement("receipt", SettleAction.RELEASE)
OUTCOMES = {  # after the handler has returned, has raised, or was aborted
    "RUNNING": "ACK NACK NACK",
    "ACK_REQUESTED": "ACK NACK NACK",
    "WITHDRAWN": "AS_REQUESTED AS_REQUESTED NACK",
    "SETTLED": "NOTHING NOTHING NOTHING",
    "TIMED_OUT": "NOTHING NOTHING NACK",
}


def started(*, is_atomic):
    attempt = AttemptProgress()
    attempt.start(is_atomic=is_atomic)
    return attempt


@pytest.mark.parametrize("state", AttemptState)
def test_outcomes_and_that_only_an_acked_attempt_commits(state):
    actions = [outcome(state, handler_exit).name for handler_exit in HandlerExit]

    assert actions == OUTCOMES[state.name].split()
    assert may_commit(state) == (actions[0] == "ACK")


def test_first_request_of_an_atomic_handler_counts():
    attempt = started(is_atomic=True)

    assert attempt.intercept(RELEASE)
    assert attempt.intercept(ACK)
    assert attempt.state is AttemptState.WITHDRAWN
    assert attempt.requested == RELEASE


@pytest.mark.parametrize("order", [1, -1])
def test_timeout_overrules_the_ack_of_an_atomic_handler(order):
    attempt = started(is_atomic=True)
    for step in [attempt.time_out, lambda: attempt.intercept(ACK)][::order]:
        step()

    assert attempt.state is AttemptState.TIMED_OUT


def test_timeout_does_not_undo_a_settlement_that_was_sent():
    sent = []
    attempt = started(is_atomic=False)
    assert not attempt.intercept(ACK)

    attempt.settle_through(sent.append)
    attempt.intercept(ACK)
    attempt.time_out()

    assert sent == [ACK]
    assert attempt.state is AttemptState.SETTLED
