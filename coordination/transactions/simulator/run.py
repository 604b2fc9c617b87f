"""Run one simulation: build a scenario and its faults from a seed, and run it to the end."""

from dataclasses import dataclass
from typing import Protocol

from coordination.transactions.simulator import events
from coordination.transactions.simulator.events import TraceEvent
from coordination.transactions.simulator.faults import (
    FAULTS_END_US,
    Fault,
    FaultKind,
    FaultSpace,
    draw_faults,
)
from coordination.transactions.simulator.rng import SeededRandom
from coordination.transactions.simulator.scheduler import Hops, SimulatedWorld, Simulation

WORLD, FAULTS, TIMES = 1, 2, 3
"""The ids of the independent random number streams that are derived from a run's seed.

They are separate so that changing a fault does not change the scenario.
"""


class ProtocolAdapter(Protocol):
    """The interface between a protocol in `protocols/` and the simulator.

    Attributes:
        name: The protocol's name on the command line and in traces.
        hops_us: The latencies of messages and statements.
        bound_us: The time after the last fault within which everything must finish.
        kinds: The kinds of fault that must each occur at least once in a series of runs.
            Otherwise the series is inconclusive.
    """

    @property
    def name(self) -> str: ...
    @property
    def hops_us(self) -> Hops: ...
    @property
    def bound_us(self) -> int: ...
    @property
    def kinds(self) -> frozenset[FaultKind]: ...

    def build(self, sim: Simulation, rng: SeededRandom) -> SimulatedWorld:
        """Add the processes and servers to a simulation, and schedule their first events."""

    def fault_space(self, sim: Simulation) -> FaultSpace:
        """Return the faults that are possible in the scenario."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SimulationRun:
    """The result of one simulation run. `broken` describes the first violated invariant, if any."""

    protocol: str
    seed: int
    faults: tuple[Fault, ...]
    broken: str | None
    fault_counts: dict[FaultKind, int]
    crashes: tuple[tuple[str, str, bool], ...]
    events: int
    ended_us: int
    trace: tuple[TraceEvent, ...] = ()

    @property
    def digest(self) -> str:
        """A hash of the trace."""
        return events.digest(self.trace)

    def __str__(self) -> str:
        lines = [f"{self.protocol}, seed {self.seed}: {self.broken or 'every invariant held'}"]
        lines += [f"  {fault}" for fault in self.faults]
        if self.trace:
            lines.append(events.format_events(self.trace))
        return "\n".join(lines)


def run(
    adapter: ProtocolAdapter,
    seed: int,
    *,
    faults: tuple[Fault, ...] | None = None,
    tracing: bool = False,
) -> SimulationRun:
    """Run one simulation. If `faults` is given, it replaces the faults generated from the seed."""
    sim = Simulation(SeededRandom(seed, stream=TIMES), tracing=tracing, hops_us=adapter.hops_us)
    sim.world = adapter.build(sim, SeededRandom(seed, stream=WORLD))
    planned = (
        draw_faults(SeededRandom(seed, stream=FAULTS), adapter.fault_space(sim))
        if faults is None
        else faults
    )
    sim.plan_faults(planned)
    until_us = FAULTS_END_US + adapter.bound_us
    if not sim.run(until_us) and sim.broken is None:
        state = sim.world.describe_unfinished()
        sim.broken = f"did not finish within {adapter.bound_us // 1_000_000} s: {state}"
    return SimulationRun(
        protocol=adapter.name,
        seed=seed,
        faults=planned,
        broken=sim.broken,
        fault_counts=sim.fault_counts,
        crashes=tuple(sim.crashes),
        events=sim.events,
        ended_us=sim.now_us,
        trace=tuple(sim.trace),
    )
