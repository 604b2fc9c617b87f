"""The table of a message's moves keeps the outbox's promises, and no statement bypasses it."""

import ast
import re
from pathlib import Path

import pytest

from coordination import celery_outbox
from coordination.celery_outbox.core import transitions
from coordination.celery_outbox.core.states import ENDED, CeleryState
from coordination.celery_outbox.core.transitions import TRANSITIONS, MessageEvent


def events(source, target):
    return {
        event.name
        for event, move in TRANSITIONS.items()
        if source in move.sources and target in move.targets
    }


def test_each_event_has_a_move_and_each_state_is_reached():
    assert set(TRANSITIONS) == set(MessageEvent)
    assert {state for move in TRANSITIONS.values() for state in move.targets} == set(CeleryState)


def test_no_ended_message_is_sent_again():
    assert not [state for state in ENDED if events(state, "saved") | events(state, "sent")]


def test_ended_message_starts_only_if_its_end_was_a_guess_or_the_broker_repeats_it():
    restarts = {state: events(state, "running") for state in ENDED if events(state, "running")}

    assert restarts == {
        "failed": {"CLAIM_REDELIVERED"},
        "handed_over": {"CLAIM"},
        "expired": {"CLAIM"},
        "discarded": {"CLAIM_DROPPED"},
    }


@pytest.mark.parametrize("state", ["lost", "held"])
def test_only_an_operator_sends_a_lost_or_held_message_and_nothing_prunes_it(state):
    assert events(state, "saved") == {"SEND_AGAIN"}
    assert state not in TRANSITIONS[MessageEvent.PRUNE].sources


def test_target_outside_the_table_is_an_error():
    with pytest.raises(ValueError, match="END_KILLED cannot lead to"):
        transitions.target(MessageEvent.END_KILLED, CeleryState.HELD)


def test_no_statement_spells_a_state():
    literal = re.compile("'({})'".format("|".join(CeleryState)))
    found = [
        f"{path.name}:{node.lineno}"
        for path in Path(celery_outbox.__file__).parent.rglob("*.py")
        for node in ast.walk(ast.parse(path.read_text()))
        if isinstance(node, ast.Constant) and isinstance(node.value, str)
        if literal.search(node.value)
    ]

    assert not found, "take the states from core/transitions.py, through row_sql"
