"""Interleaves the cases of several agents, leaving out those that cannot run."""

import sys
from collections.abc import Sequence

from bench.harness.agents import Agent, AgentCase
from bench.harness.chunks import WARM_UP_CYCLES, CaseFailed, Measurement, interleave


def measure_agents(
    title: str,
    agents: Sequence[Agent],
    seconds: float,
    failures: list[str],
    *,
    warm_up: int = WARM_UP_CYCLES,
) -> Measurement:
    """Interleave the agents' cases. Add omitted cases and Concord's violations to `failures`."""
    sys.stderr.write(f"measuring {title}\n")
    sys.stderr.flush()
    cases: list[AgentCase] = []
    for agent in agents:
        try:
            agent_cases = agent.cases()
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
