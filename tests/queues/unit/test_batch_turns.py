"""Busy consumers get their turns in the order of asking, and none can keep one."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from coordination.queues.client.execution import batch_turns
from coordination.queues.client.execution.batch_turns import TURNS, BatchTurns
from tests.support.waiting import DEADLINE_S, until

NEVER = threading.Event()


def all_taken():
    turns = BatchTurns()
    for holder in range(TURNS):
        turns.take(holder, NEVER)
    return turns


def test_turns_pass_on_in_the_order_of_asking(monkeypatch):
    monkeypatch.setattr(batch_turns, "TURN_S", DEADLINE_S)
    turns, served = all_taken(), []

    def wait(name):
        turns.take(name, NEVER)
        served.append(name)
        turns.give_back(name)

    with ThreadPoolExecutor(3) as threads:
        for number, name in enumerate("abc", 1):
            threads.submit(wait, name)
            until(lambda number=number: len(turns._waiting) == number)
        assert (served, turns.is_contended()) == ([], True)
        turns.give_back(0)
        wait(0)

    assert served == ["a", "b", "c", 0]


@pytest.mark.parametrize("is_stopping", [False, True])
def test_wait_ends_with_the_others_turns_or_at_a_stop(monkeypatch, is_stopping):
    monkeypatch.setattr(batch_turns, "TURN_S", DEADLINE_S if is_stopping else 0.05)
    turns, stop = all_taken(), threading.Event()
    monkeypatch.setattr(batch_turns, "TURN_S", 0.05)
    if is_stopping:
        stop.set()

    turns.take("late", stop)

    assert ("late" in turns._ends, turns.is_contended()) == (not is_stopping, False)
