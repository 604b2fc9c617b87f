"""Hand-picked faults are parsed, formatted, validated and injected where they are aimed."""

import pytest

from coordination.transactions.simulator import fault_syntax
from coordination.transactions.simulator.default_scenario import DefaultScenario
from coordination.transactions.simulator.events import EventKind
from coordination.transactions.simulator.fault_syntax import FaultRule, InvalidFault
from coordination.transactions.simulator.faults import FaultKind
from coordination.transactions.simulator.protocols import ADAPTERS, adapter
from coordination.transactions.simulator.run import run


@pytest.mark.cases(quick=0, ci=1)
@pytest.mark.parametrize("protocol", sorted(ADAPTERS))
def test_every_drawn_fault_can_be_formatted_and_parsed(protocol: str) -> None:
    seen = set()
    for seed in range(1, 301):
        found = run(adapter(protocol), seed)
        space = fault_syntax.fault_space_for(adapter(protocol), seed)
        for fault in found.faults:
            assert fault_syntax.parse_fault(fault_syntax.format_fault(fault)) == fault
            fault_syntax.check_fault(fault, space)
            seen.add(fault.kind)
    assert seen == set(adapter(protocol).kinds) - {FaultKind.MESSAGE_REORDERED}


@pytest.mark.parametrize("protocol", sorted(ADAPTERS))
def test_default_scenario_commits_for_every_seed(protocol: str) -> None:
    for seed in range(1, 101):
        found = run(DefaultScenario(adapter(protocol)), seed, faults=(), tracing=True)
        ended = [each.what for each in found.trace if each.kind is EventKind.STATE]
        assert found.broken is None
        assert "committed" in ended
        assert "aborted" not in ended


def test_fault_hits_the_step_with_its_number_in_the_trace() -> None:
    exhibit = DefaultScenario(adapter("2pc"))
    calm = run(exhibit, 1, faults=(), tracing=True)
    vote = [each for each in calm.trace if each.what == "branch.vote"][-1]
    aimed = fault_syntax.parse_fault(f"crash,{vote.number},{vote.who},60000,after")
    struck = run(exhibit, 1, faults=(aimed,), tracing=True)
    assert struck.crashes == ((vote.who, "branch.vote", True),)


@pytest.mark.parametrize(
    ("protocol", "text", "rule", "value"),
    [
        ("2pc", "crash", FaultRule.SYNTAX, None),
        ("2pc", "crash,1,caller,5,later", FaultRule.SYNTAX, None),
        ("2pc", "crash,1,caller,5,after,more", FaultRule.SYNTAX, None),
        ("2pc", "crush,1,caller", FaultRule.KNOWN_KIND, "crush"),
        ("2pc", "crash,x,caller", FaultRule.INTEGER, "x"),
        ("2pc", "message-reordered,1", FaultRule.KNOWN_KIND, "message-reordered"),
        ("2pc", "crash,1,nobody", FaultRule.KNOWN_TARGET, "nobody"),
        ("2pc", "crash,1", FaultRule.KNOWN_TARGET, ""),
        ("2pc", "crash,0,caller", FaultRule.POSITION, 0),
        ("2pc", "crash,1,caller+sweeper 1", FaultRule.ONE_TARGET, None),
        ("2pc", "message-lost,1,caller", FaultRule.NO_TARGET, None),
        ("2pc", "database-crash,-1,rows", FaultRule.TIME, -1),
        ("2pc", "partition,5,rows,90000000", FaultRule.DURATION, None),
        ("2pc", "message-late,2,,-5000", FaultRule.DURATION, None),
        ("3pc-classic", "clock-jump,5,rows,9", FaultRule.SUPPORTED_KIND, "clock-jump"),
    ],
)
def test_invalid_fault_is_rejected(
    protocol: str, text: str, rule: FaultRule, value: object
) -> None:
    space = fault_syntax.fault_space_for(DefaultScenario(adapter(protocol)), 1)
    with pytest.raises(InvalidFault) as raised:
        fault_syntax.check_fault(fault_syntax.parse_fault(text), space)
    assert (raised.value.rule, raised.value.params.get("value")) == (rule, value)
