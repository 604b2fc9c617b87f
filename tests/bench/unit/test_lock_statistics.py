"""The benchmark's statistics for contended locks."""

from bench.locks.contention_stats import Record, summarize


def test_fairness_of_equal_and_unequal_grants() -> None:
    fair = summarize([[(0, 1, 2)], [(0, 3, 4)]], due=5, seconds=5, cpu=0, met=0)
    unfair = summarize([[(0, 1, 2), (2, 3, 4)], []], due=5, seconds=5, cpu=0, met=0)
    assert fair.fairness == 1
    assert unfair.fairness == 0.5


def test_hand_off_runs_from_release_to_next_acquisition() -> None:
    records: list[list[Record]] = [[(0, 1, 2), (2, 2.5, 3)], [(0, 4, 5)]]
    contest = summarize(records, due=6, seconds=6, cpu=0, met=0)
    assert contest.hand_offs == (0.5, 1)
    assert contest.same_again == 0.5


def test_late_grant_counts_as_a_wait_but_not_as_a_grant() -> None:
    contest = summarize([[(0, 1, 2)], [(0, 9, 10)]], due=5, seconds=5, cpu=0, met=0)
    assert contest.latencies == (1, 9)
    assert contest.grants == (1, 0)
