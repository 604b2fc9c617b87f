"""Run one simulation for each of many seeds, and summarize the violations and injected faults."""

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass

from coordination.transactions.simulator.faults import FaultKind
from coordination.transactions.simulator.run import ProtocolAdapter, SimulationRun, run

VIOLATIONS_MAX = 20


@dataclass(frozen=True, slots=True, kw_only=True)
class Campaign:
    """The summary of many simulation runs (schedules), one for each seed.

    `broken` counts the runs that violated an invariant. `violations` holds the first
    `VIOLATIONS_MAX` of those runs.
    """

    protocol: str
    seed: int
    schedules: int
    broken: int
    violations: tuple[SimulationRun, ...]
    fault_counts: Mapping[FaultKind, int]
    missing: tuple[FaultKind, ...]
    """The kinds of fault that should have occurred but never did."""
    events: int
    crashes: Mapping[tuple[str, str, bool], int]
    """The number of crashes for each (process, step, whether the crash came after the step)."""

    @property
    def is_conclusive(self) -> bool:
        """Whether every expected kind of fault occurred in at least one run.

        The runs prove nothing about a kind of fault that never occurred.
        """
        return not self.missing

    def __str__(self) -> str:
        faults = ", ".join(f"{kind} {count:,}" for kind, count in sorted(self.fault_counts.items()))
        done = f"{self.schedules:,} schedules from seed {self.seed}"
        lines = [
            f"{self.protocol}: {done}, {self.broken} violations, {self.events:,} events",
            f"  faults: {faults or 'none'}",
        ]
        if self.missing:
            lines.append(f"  inconclusive, these faults never occurred: {', '.join(self.missing)}")
        lines += [f"  seed {each.seed}: {each.broken}" for each in self.violations]
        return "\n".join(lines)


def run_campaign(
    adapter: ProtocolAdapter, *, schedules: int, seed: int = 1, until_broken: bool = False
) -> Campaign:
    """Run `schedules` simulations, with consecutive seeds that start at `seed`.

    With `until_broken`, stop at the first run that violates an invariant.
    """
    fault_counts: Counter[FaultKind] = Counter()
    crashes: Counter[tuple[str, str, bool]] = Counter()
    violations: list[SimulationRun] = []
    events = broken = done = 0
    for each in range(seed, seed + schedules):
        result = run(adapter, each)
        done += 1
        events += result.events
        fault_counts.update(result.fault_counts)
        crashes.update(result.crashes)
        if result.broken is not None:
            broken += 1
            if len(violations) < VIOLATIONS_MAX:
                violations.append(result)
            if until_broken:
                break
    return Campaign(
        protocol=adapter.name,
        seed=seed,
        schedules=done,
        broken=broken,
        violations=tuple(violations),
        fault_counts=dict(fault_counts),
        missing=tuple(
            [kind for kind in FaultKind if kind in adapter.kinds and not fault_counts[kind]]
        ),
        events=events,
        crashes=dict(crashes),
    )
