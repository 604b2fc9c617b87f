"""Shrink a counterexample by dropping and shortening faults for as long as the run still fails."""

from collections.abc import Iterator
from dataclasses import replace

from coordination.transactions.simulator.faults import BY_TIME, Fault, FaultKind
from coordination.transactions.simulator.run import ProtocolAdapter, SimulationRun, run

MIN_US = 1_000


def shrink(adapter: ProtocolAdapter, failing: SimulationRun) -> SimulationRun:
    """Reduce a failing run to the faults that it needs to fail, and return that run with a trace.

    The result may violate a different invariant than the original run, which is an equally valid
    counterexample.
    """
    faults = failing.faults
    while (fewer := _smaller(adapter, failing.seed, faults)) is not None:
        faults = fewer
    return run(adapter, failing.seed, faults=faults, tracing=True)


def _smaller(
    adapter: ProtocolAdapter, seed: int, faults: tuple[Fault, ...]
) -> tuple[Fault, ...] | None:
    """Drop or shorten faults, and return the first resulting list that still fails the run.

    Return None if no such list makes the simulation violate an invariant.
    """
    for candidate in (*_dropped(faults), *_shortened(faults)):
        if run(adapter, seed, faults=candidate).broken is not None:
            return candidate
    return None


def _dropped(faults: tuple[Fault, ...]) -> Iterator[tuple[Fault, ...]]:
    for index in range(len(faults)):
        yield (*faults[:index], *faults[index + 1 :])


def _shortened(faults: tuple[Fault, ...]) -> Iterator[tuple[Fault, ...]]:
    for index, fault in enumerate(faults):
        for smaller in _smaller_faults(fault):
            yield (*faults[:index], smaller, *faults[index + 1 :])


def _smaller_faults(fault: Fault) -> Iterator[Fault]:
    if abs(fault.span_us) > MIN_US:
        yield replace(fault, span_us=int(fault.span_us / 2))
    if len(fault.target) > 1:
        for name in fault.target:
            yield replace(fault, target=tuple([each for each in fault.target if each != name]))
    if fault.kind in BY_TIME and fault.kind is not FaultKind.PARTITION and fault.at > MIN_US:
        yield replace(fault, at=fault.at // 2)
