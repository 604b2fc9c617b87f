"""How long a loop pauses, and how one loop runs several jobs."""

import threading

import pytest

from coordination.base.observer.cursors import CursorMoved
from coordination.base.observer.poller import Poller
from coordination.base.observer.polling_loop import (
    DueWork,
    JobSequence,
    PollIntervals,
    run_loop,
    run_when_due,
)


class CountedStop(threading.Event):
    """Records the pauses of a loop instead of waiting, and stops it after `steps`."""

    def __init__(self, steps: int) -> None:
        super().__init__()
        self.steps, self.pauses = steps, list[float | None]()

    def wait(self, timeout: float | None = None) -> bool:
        self.pauses.append(timeout)
        if len(self.pauses) == self.steps:
            self.set()
        return self.is_set()


def test_a_loop_does_not_pause_while_behind_and_backs_off_when_idle() -> None:
    done, behind, stop = iter([9, 1, 0, 0, 0, 1]), iter([True, *[False] * 5]), CountedStop(6)
    intervals = PollIntervals(busy_s=1.0, idle_s=1.5)
    run_loop("loop", done.__next__, intervals=intervals, stop=stop, is_behind=behind.__next__)

    assert stop.pauses == [0.0, 1.0, 1.3, 1.5, 1.5, 1.0]


def test_the_periodic_job_runs_even_if_another_process_always_commits_first() -> None:
    def lose() -> int:
        raise CursorMoved

    calls, intervals = list[int](), PollIntervals(busy_s=0.0, idle_s=1.0)
    run_loop(
        "loop", lose, intervals=intervals, stop=CountedStop(1), periodic=lambda: calls.append(1)
    )

    assert calls == [1]


def test_each_job_runs_until_it_is_done_and_then_the_sequence_starts_over() -> None:
    jobs = JobSequence(iter([1, 2, 0, 4]).__next__, iter([3, 0]).__next__)

    assert [jobs.step() for _ in range(5)] == [1, 2, 3, 0, 4]


def test_a_job_that_keeps_failing_does_not_block_the_later_jobs() -> None:
    def fail() -> int:
        raise TimeoutError

    jobs = JobSequence(fail, iter([3, 0, 4, 0]).__next__)

    for done in (3, 4):
        with pytest.raises(TimeoutError):
            jobs.step()
        assert [jobs.step(), jobs.step()] == [done, 0]


def test_work_that_stays_due_wakes_its_loop_only_once_per_poll_interval() -> None:
    poller, stop, done = Poller("default"), CountedStop(3), [1, 0, 0]

    def step() -> int:
        poller.close()  # wakes the loop, as a poll does
        if len(done) == 1:
            stop.set()
        return done.pop(0)

    run_when_due("loop", step, DueWork(sql="", poll_s=3_600), poller=poller, stop=stop)

    assert stop.pauses == [0, 0, pytest.approx(3_600, rel=0.1)]
