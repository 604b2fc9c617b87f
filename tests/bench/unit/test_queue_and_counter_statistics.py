"""The benchmark's statistics for counters and queues, and its command line."""

import subprocess
import sys
from typing import Any

import pytest

from bench.counters.contended import summarize as judged_rush
from bench.harness.chunks import Chunk, Series
from bench.harness.column_table import ColumnTable
from bench.queues.producer_consumer import summarize as judged_haul

PRODUCED: dict[str, Any] = {"sent_at": [1.0, 1.1, 1.2], "started": 1.0, "ended": 1.5, "cpu": 0.1}


def consumed(*numbers: int) -> dict[str, Any]:
    """Return the report of a consumer that received each message one second after it was sent."""
    had = [PRODUCED["sent_at"][number] + 1 for number in numbers]
    return {"numbers": list(numbers), "received_at": had, "last": 3.0, "cpu": 0.2}


@pytest.mark.parametrize(
    ("numbers", "left", "expected"),
    [
        ((0, 1, 2), 0, (0, 0, 0)),
        ((0, 2), 0, (1, 0, 0)),
        ((0, 1, 1, 2), 0, (0, 1, 0)),
        ((0, 1, 2), 2, (0, 0, 2)),
    ],
)
def test_lost_duplicated_or_unacked_message_is_a_violation(
    numbers: tuple[int, ...], left: int, expected: tuple[int, int, int]
) -> None:
    haul = judged_haul(PRODUCED, consumed(*numbers), mode="both", left=left)
    assert (haul.lost, haul.twice, haul.left) == expected
    assert haul.violations == sum(expected)


def test_publishing_alone_is_timed_by_the_producer() -> None:
    alone = judged_haul(PRODUCED, consumed(2, 1, 0), mode="publishing", left=0)
    both = judged_haul(PRODUCED, consumed(2, 1, 0), mode="both", left=0)
    assert (alone.elapsed, alone.cpu) == (0.5, 0.1)
    assert both.elapsed == 2.0
    assert both.operations == 3


def test_a_latency_is_from_when_its_own_message_was_due() -> None:
    haul = judged_haul(PRODUCED, consumed(2, 0, 1), mode="latency", left=0)
    assert haul.latencies == pytest.approx((1, 1, 1))


def test_a_counter_that_is_off_is_a_violation() -> None:
    told = [{"latencies": [0.1, 0.1], "started": 1.0, "ended": 2.0, "cpu": 0.1}] * 2
    # Two calls each, and one each before the start.
    assert judged_rush(told, 6, 1).violations == 0
    assert judged_rush(told, 5, 1).violations == 1
    assert judged_rush(told, 6 * 64, 64).violations == 0
    assert judged_rush(told, 6 * 64, 64).operations == 4 * 64


def test_speed_is_the_median_of_ratios_within_a_cycle_and_has_their_quartiles() -> None:
    def series(name: str, *elapsed: float) -> Series:
        chunks = [Chunk(latencies=(each,), elapsed=each, cpu=0) for each in elapsed]
        return Series(name, chunks)

    own, base = series("own", 1, 2, 4, 8, 16), series("base", 2, 6, 4, 16, 64)
    table = ColumnTable(title="", base="base", series={"own": own, "base": base})
    assert (table.speed("own"), table.spread("own")) == (2, (2, 3))
    assert table.speed("absent") is None


CROWD = """
import os
from bench.harness.chunks import CaseFailed
from bench.harness.forked_processes import run_forked

def work(ready):
    ready()
    return os.getpid()

def fail(ready):
    raise ValueError("no server")

def die(ready):
    os._exit(1)

assert len(set(run_forked([work] * 3, timeout_s=10))) == 3
for ill, said in ((fail, "ValueError: no server"), (die, "one of its processes died")):
    try:
        run_forked([ill], timeout_s=10)
    except CaseFailed as error:
        assert str(error) == said, error
    else:
        raise AssertionError(said)
"""


def test_failed_or_dead_process_is_reported() -> None:
    subprocess.run([sys.executable, "-c", CROWD], check=True, timeout=60)


@pytest.mark.cases(quick=0, ci=1)
@pytest.mark.parametrize("parts", ["nothing", "counters,nothing"])
def test_unknown_part_is_rejected_with_the_valid_names(parts: str) -> None:
    ran = subprocess.run(
        [sys.executable, "-m", "bench", parts],
        check=False,
        capture_output=True,
        text=True,
        timeout=60,
    )
    assert ran.returncode == 2
    assert "unknown part 'nothing'; choose from transactions, blocks, locks, counters" in ran.stderr
