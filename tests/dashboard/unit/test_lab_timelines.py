"""The lab's shared faults, and the timelines that it derives from simulated runs."""

from itertools import combinations, pairwise

import pytest

from coordination.transactions.simulator import fault_syntax
from coordination.transactions.simulator.faults import BY_TIME
from coordination.transactions.simulator.protocols import ADAPTERS
from dashboard.lab.comparison_params import ComparisonSide, ProtocolComparison
from dashboard.lab.scenarios import SCENARIOS
from dashboard.lab.shared_faults import SharedFault
from dashboard.lab.timeline import timeline_json
from dashboard.lab.trace_summary import fault_occurred, summarize_run


def timeline(side, *, internals=False):
    return timeline_json(side, summarize_run(side.run, side.baseline), internals=internals)


def preset(title):
    (found,) = [each for each in SCENARIOS if each.title == title]
    return found.comparison.simulate()


def states(drawn, title):
    lane = [each["title"] for each in drawn["lanes"]].index(title)
    bars = sorted(
        (bar for bar in drawn["bars"] if bar["lane"] == lane), key=lambda bar: bar["start"]
    )
    return [(bar["labels"][0], bar["hue"]) for bar in bars]


@pytest.mark.cases(quick=0, ci=1)
@pytest.mark.parametrize("fault", SharedFault)
def test_a_shared_fault_hits_every_pair_of_protocols(fault):
    for seed, (left, right) in enumerate(combinations(sorted(ADAPTERS), 2), 1):
        sides = ComparisonSide(protocol=left), ComparisonSide(protocol=right)
        for side in ProtocolComparison(sides=sides, shared_fault=fault, seed=seed).simulate():
            (aimed,) = side.run.faults
            fault_syntax.check_fault(aimed, side.fault_space)
            assert fault_occurred(aimed, side.run.trace), (side.run.protocol, seed)


@pytest.mark.parametrize(
    "title", ["Network partition", "Coordinator database outage", "Missed deadline"]
)
def test_a_timed_fault_of_a_preset_hits_both_protocols_at_the_same_instant(title):
    (left,), (right,) = [side.run.faults for side in preset(title)]
    assert left.kind in BY_TIME
    assert (left.kind, left.at, left.span_us) == (right.kind, right.at, right.span_us)


def test_two_phase_commit_is_drawn_as_in_a_textbook():
    drawn = timeline(preset("No faults")[0])
    titles = [lane["title"] for lane in drawn["lanes"]]
    assert titles == ["Coordinator", "Participant 1", "Participant 2", "Log"]
    assert [(titles[a["source"]], a["label"], titles[a["target"]]) for a in drawn["arrows"]] == [
        ("Coordinator", "prepare", "Participant 2"),
        ("Coordinator", "prepare", "Participant 1"),
        ("Participant 2", "vote", "Log"),
        ("Participant 1", "vote", "Log"),
        ("Coordinator", "commit", "Participant 2"),
        ("Coordinator", "commit", "Participant 1"),
    ]


def test_blocking_is_a_warning_and_an_abort_is_not_green():
    drawn = timeline(preset("Coordinator database outage")[0])
    assert states(drawn, "Participant 1") == [
        ("working", "busy"),
        ("PREPARED, blocked for 16.0 s", "wait"),
        ("ABORTED", "idle"),
    ]
    assert states(drawn, "Log") == [("DOWN", "unknown"), ("ABORT", "idle")]


def test_a_saga_compensates_without_blocking():
    drawn = timeline(preset("Missed deadline")[1])
    labels = [label for label, _ in states(drawn, "Participant 1")]
    assert labels == ["working", "APPLIED", "COMPENSATED"]


@pytest.mark.cases(quick=0, ci=1)
@pytest.mark.parametrize("protocol", sorted(ADAPTERS))
def test_random_runs_can_be_drawn_and_offer_only_valid_faults(protocol):
    side = ComparisonSide(protocol=protocol, faults=None)
    offered_kinds = set()
    for seed in range(1, 21):
        run, _ = ProtocolComparison(sides=(side, side), seed=seed, drawn=True).simulate()
        for drawn in timeline(run), timeline(run, internals=True):
            bars = sorted(drawn["bars"], key=lambda bar: (bar["lane"], bar["start"]))
            for before, after in pairwise(bars):
                assert before["lane"] != after["lane"] or before["end"] <= after["start"], seed
            for text in {text for line in drawn["lines"] for _, text in line["offers"]}:
                fault = fault_syntax.parse_fault(text)
                fault_syntax.check_fault(fault, run.fault_space)
                offered_kinds.add(fault.kind)
    assert len(offered_kinds) >= 5
