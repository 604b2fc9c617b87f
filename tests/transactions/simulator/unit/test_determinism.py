"""A seed gives the same schedule on every run and in every process, traced or not."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from coordination.transactions.simulator.events import digest, format_events
from coordination.transactions.simulator.faults import FaultKind
from coordination.transactions.simulator.protocols import ADAPTERS, adapter
from coordination.transactions.simulator.rng import SeededRandom
from coordination.transactions.simulator.run import run
from coordination.transactions.simulator.shrinker import shrink
from tests.support.verification.schedule_counts import schedules

ROOT = Path(__file__).resolve().parents[4]
SEEDS = range(1, schedules(sample=30, soak=200) + 1)
PINNED = [461, 824, 883, 934, 247, 4, 810, 36]
"""The first numbers of stream 2 of seed 4711: seeds are kept for years."""
PRINT_DIGESTS = """
import sys
from coordination.transactions.simulator.protocols import adapter
from coordination.transactions.simulator.run import run
seeds = range(1, int(sys.argv[2]))
print("\\n".join(run(adapter(sys.argv[1]), seed, tracing=True).digest for seed in seeds))
"""


def digests(protocol: str) -> list[str]:
    return [run(adapter(protocol), seed, tracing=True).digest for seed in SEEDS]


@pytest.mark.parametrize("protocol", ADAPTERS)
def test_the_same_seed_gives_the_same_trace(protocol: str) -> None:
    first = digests(protocol)

    assert digests(protocol) == first
    assert len(set(first)) > len(first) / 2, "most seeds are schedules of their own"


@pytest.mark.parametrize("protocol", ADAPTERS)
def test_earlier_runs_do_not_change_the_trace(protocol: str) -> None:
    """The memoized results of the pure functions equal fresh ones."""
    used = adapter(protocol)
    for seed in SEEDS:
        run(used, seed)

    assert [run(used, seed, tracing=True).digest for seed in SEEDS] == digests(protocol)


@pytest.mark.cases(quick=0, ci=1)
@pytest.mark.parametrize(
    "hash_seed", ["random", *(pytest.param(each, marks=pytest.mark.soak) for each in "01")]
)
@pytest.mark.parametrize("protocol", ADAPTERS)
def test_another_process_gives_the_same_trace(protocol: str, hash_seed: str) -> None:
    process = subprocess.run(
        [sys.executable, "-c", PRINT_DIGESTS, protocol, str(SEEDS.stop)],
        cwd=ROOT,
        env={**os.environ, "PYTHONHASHSEED": hash_seed},
        capture_output=True,
        text=True,
        check=True,
    )

    assert process.stdout.split() == digests(protocol)


@pytest.mark.parametrize("protocol", ADAPTERS)
def test_tracing_changes_nothing(protocol: str) -> None:
    for seed in SEEDS:
        bare, traced = run(adapter(protocol), seed), run(adapter(protocol), seed, tracing=True)

        assert bare.trace == ()
        assert (bare.broken, bare.fault_counts, bare.events, bare.ended_us, bare.crashes) == (
            (traced.broken, traced.fault_counts, traced.events, traced.ended_us, traced.crashes)
        )


def test_random_numbers_are_pinned() -> None:
    rng = SeededRandom(4711, stream=2)

    assert [rng.below(1000) for _ in range(8)] == PINNED


def test_a_trace_is_printed_one_event_a_line() -> None:
    found = run(adapter("3pc-classic", kinds=(FaultKind.PARTITION,)), 166, tracing=True)

    assert len(format_events(found.trace).splitlines()) == len(found.trace)
    assert digest(found.trace) == found.digest
    assert str(found).startswith(f"3pc-classic, seed 166: {found.broken}")


def test_shrunk_run_needs_every_remaining_fault() -> None:
    chosen = adapter("3pc-classic")
    failing = next(found for seed in range(1, 5_000) if (found := run(chosen, seed)).broken)

    smallest = shrink(chosen, failing)

    assert smallest.broken is not None
    assert len(smallest.faults) < len(failing.faults)
    for index in range(len(smallest.faults)):
        fewer = (*smallest.faults[:index], *smallest.faults[index + 1 :])
        assert run(chosen, smallest.seed, faults=fewer).broken is None
