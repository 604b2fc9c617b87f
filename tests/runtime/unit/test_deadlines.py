"""The deadline that the steps of one call share."""

import math
from types import SimpleNamespace

import pytest

from coordination.runtime import deadlines


@pytest.fixture(autouse=True)
def clock(monkeypatch):
    time = SimpleNamespace(now=100.0)
    time.monotonic = lambda: time.now
    monkeypatch.setattr(deadlines, "clock", time)
    return time


def left_ms():
    return deadlines.cap_ms(60_000)


def test_step_gets_the_shorter_of_its_limit_and_the_time_left():
    def steps():
        return deadlines.cap_ms(500), left_ms(), deadlines.cap(math.inf)

    assert deadlines.run(steps, until=102) == (500, 2000, 102)
    assert steps() == (500, 60_000, math.inf)


@pytest.mark.parametrize(("inner", "expected"), [(101, 1000), (110, 2000)])
def test_nested_call_cannot_extend_the_deadline(inner, expected):
    assert deadlines.run(lambda: deadlines.run(left_ms, until=inner), until=102) == expected


def test_failed_call_leaves_no_deadline():
    with pytest.raises(ZeroDivisionError):
        deadlines.run(lambda: 1 / 0, until=99)
    assert left_ms() == 60_000


@pytest.mark.guarantee(name="deadlines-and-cancellation")
@pytest.mark.parametrize("stalled_s", [0, 30])
def test_cleanup_steps_share_their_extra_time(clock, stalled_s):
    def call():
        clock.now = 102 + stalled_s
        first = deadlines.run_cleanup(left_ms)
        clock.now += 1
        nested = deadlines.run_cleanup(lambda: deadlines.run_cleanup(left_ms))
        return left_ms(), first, nested

    assert deadlines.run(call, until=102) == (0, 1500, 500)


def test_cleanup_without_a_deadline_keeps_its_own_limit():
    assert deadlines.run_cleanup(left_ms) == 60_000


def test_unrelated_work_has_no_deadline():
    assert deadlines.run(lambda: deadlines.run_unlimited(left_ms), until=99) == 60_000
