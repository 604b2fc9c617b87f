"""Interleaves the cases of several agents, leaving out those that cannot run."""

import sys
from collections.abc import Collection, Sequence

from bench.harness.agents import Agent, AgentCase
from bench.harness.chunks import WARM_UP_CYCLES, CaseFailed, Measurement, interleave
from bench.harness.ratio_table import Pairing, RatioTable


def measure_agents(
    title: str,
    agents: Sequence[Agent],
    seconds: float,
    failures: list[str],
    *,
    warm_up: int = WARM_UP_CYCLES,
    only: Collection[str] | None = None,
) -> Measurement:
    """Interleave the agents' cases, or `only` those with these names.

    Add the cases that cannot run, and Concord's violations, to `failures`.
    """
    sys.stderr.write(f"measuring {title}\n")
    sys.stderr.flush()
    cases: list[AgentCase] = []
    for agent in agents:
        try:
            agent_cases = [case for case in agent.cases() if only is None or case.name in only]
        except CaseFailed as error:
            failures.append(f"{title}: {error}")
        else:
            cases += _working(title, agent_cases, failures)
    result = interleave(cases, seconds=seconds, warm_up=warm_up)
    failures += [f"{title}, {line}" for line in result.failures]
    for name, series in result.series.items():
        if name.startswith("Concord") and series.violations:
            failures.append(f"{title}, {name}: violated its guarantee {series.violations} times")
    return result


def measure_pairings(
    table: RatioTable,
    pairings: Sequence[Pairing],
    agents: Sequence[Agent],
    seconds: float,
    failures: list[str],
    *,
    warm_up: int = WARM_UP_CYCLES,
) -> None:
    """Interleave only the cases that the pairings name, and add their rows to `table`."""
    names = {name for pairing in pairings for name in pairing.names}
    result = measure_agents(table.title, agents, seconds, failures, warm_up=warm_up, only=names)
    table.add_series(pairings, result.series)


def _working(title: str, cases: Sequence[AgentCase], failures: list[str]) -> list[AgentCase]:
    """Return the cases that can run once, and add the others' errors to `failures`."""
    working = []
    for case in cases:
        try:
            case.repeat(1)
        except CaseFailed as error:
            failures.append(f"{title}, {case.name}: {error}")
        else:
            working.append(case)
    return working
