"""Group commit: one leader thread processes the items of all waiting threads."""

import signal
import threading
from collections.abc import Callable, Sequence

import pytest

from coordination.transactions.client.group_commit import GroupCommit
from coordination.transactions.core.batching import (
    INTERVAL_MS_MAX,
    VOTES_MAX,
    GroupCommitPacing,
    VoteBatchSize,
    pack_messages,
)
from tests.support.waiting import until

WAIT_S = 30


class Round:
    """A fake commit that records its groups, with a gate that keeps the leader busy."""

    def __init__(
        self, *, max_size: int = 64, timeout_s: float = WAIT_S, succeeds: bool = True
    ) -> None:
        self.done: list[list[int]] = []
        self.gate = threading.Event()
        self.entered = threading.Event()
        self.succeeds = succeeds
        self.gathering = GroupCommit(self.perform, max_size=max_size, timeout_s=timeout_s)

    def perform(self, items: Sequence[int]) -> bool:
        self.done.append(list(items))
        self.entered.set()
        assert self.gate.wait(WAIT_S)
        return self.succeeds

    def gathered(self) -> int:
        return len(self.gathering._waiting)

    def fill(self, number: int) -> Callable[[], list[bool]]:
        """Start one leader and `number` waiting threads, and return a function that releases
        them.
        """
        answers: dict[int, bool] = {}

        def join(item: int) -> None:
            answers[item] = self.gathering.join(item)

        threads = [threading.Thread(target=join, args=(item,)) for item in range(number + 1)]
        threads[0].start()
        assert self.entered.wait(WAIT_S)
        for waiting, thread in enumerate(threads[1:], 1):
            thread.start()
            until(lambda waiting=waiting: self.gathered() == waiting, "it waits")

        def release() -> list[bool]:
            self.gate.set()
            for thread in threads:
                thread.join(WAIT_S)
            return [answers[item] for item in range(number + 1)]

        return release


def test_lone_thread_is_processed_immediately() -> None:
    stand = Round()
    stand.gate.set()

    assert [stand.gathering.join(item) for item in (1, 2, 3)] == [True] * 3
    assert stand.done == [[1], [2], [3]]


def test_threads_arriving_during_a_commit_form_the_next_group() -> None:
    stand = Round()
    release = stand.fill(5)

    assert release() == [True] * 6
    assert stand.done == [[0], [1, 2, 3, 4, 5]]


def test_group_size_is_limited() -> None:
    stand = Round(max_size=2)
    release = stand.fill(5)

    assert release() == [True] * 6
    assert stand.done == [[0], [1, 2], [3, 4], [5]]


def test_members_of_a_failed_group_retry_alone() -> None:
    stand = Round(succeeds=False)
    release = stand.fill(3)

    assert release() == [False] * 4


def test_member_goes_alone_after_the_timeout() -> None:
    stand = Round(timeout_s=0.05)
    first = threading.Thread(target=stand.gathering.join, args=(0,))
    first.start()
    assert stand.entered.wait(WAIT_S)

    assert stand.gathering.join(1) is False
    stand.gate.set()
    first.join(WAIT_S)
    assert stand.gathering.join(2) is True
    assert stand.done == [[0], [2]]


def test_interrupted_leader_hands_over_to_the_next() -> None:
    class Interrupted(Exception):
        pass

    def interrupt(*_: object) -> None:
        raise Interrupted

    stand, here = Round(), threading.get_ident()
    release = stand.fill(0)

    def signal_us() -> None:
        until(lambda: stand.gathered() == 1, "we wait")
        signal.pthread_kill(here, signal.SIGUSR1)

    former = signal.signal(signal.SIGUSR1, interrupt)
    sender = threading.Thread(target=signal_us)
    try:
        sender.start()
        with pytest.raises(Interrupted):
            stand.gathering.join(1)
    finally:
        sender.join(WAIT_S)
        signal.signal(signal.SIGUSR1, former)

    assert release() == [True]
    assert stand.gathering.join(2) is True
    assert stand.done == [[0], [2]]


def test_error_reaches_only_the_leader() -> None:
    def breaks(items: Sequence[int]) -> bool:
        raise RuntimeError("a bug")

    gathering = GroupCommit(breaks, max_size=4, timeout_s=WAIT_S)
    for _ in range(2):
        with pytest.raises(RuntimeError):
            gathering.join(1)


def test_branches_of_one_transaction_stay_together() -> None:
    wanted = {"a": [1, 2], "b": [1, 2], "c": [1], "d": [1, 2, 3, 4, 5]}

    messages = [*pack_messages(wanted, size=3)]

    assert messages == [{"a": [1, 2]}, {"b": [1, 2], "c": [1]}, {"d": [1, 2, 3]}, {"d": [4, 5]}]
    assert [*pack_messages(wanted, size=64)] == [wanted]


def test_interval_is_a_fraction_of_the_decision_latency() -> None:
    idle, busy, stuck = GroupCommitPacing(), GroupCommitPacing(), GroupCommitPacing()
    for _ in range(100):
        idle, busy, stuck = idle.with_latency(4), busy.with_latency(80), stuck.with_latency(30_000)

    assert GroupCommitPacing().interval_ms == 0
    assert idle.interval_ms < 1 < busy.interval_ms < 21
    assert stuck.interval_ms == INTERVAL_MS_MAX


def test_vote_batch_restarts_at_one_after_blocking() -> None:
    pace = VoteBatchSize()
    sizes = [pace.size]
    for _ in range(10):
        pace = pace.grow()
        sizes.append(pace.size)

    assert sizes[:4] == [1, 2, 4, 8]
    assert (sizes[-1], pace.reset().size) == (VOTES_MAX, 1)
