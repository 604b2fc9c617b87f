"""The lab's scenarios match their descriptions, and faults can be added and removed."""

import re
from html import unescape

import pytest
from django.test import Client

from coordination.transactions.simulator import fault_syntax
from dashboard.lab import random_fault_runs
from dashboard.lab.fault_texts import planned_fault_text
from dashboard.lab.scenarios import SCENARIOS
from dashboard.lab.trace_summary import RunSummary
from tests.support.dashboard.users import signed_in, viewer

pytestmark = pytest.mark.django_db(transaction=True)


@pytest.fixture
def client(transactional_db: None) -> Client:
    return signed_in(viewer())


def found(client: Client, query: str) -> dict[str, RunSummary]:
    """Return the summaries of the two compared simulations, by protocol."""
    page = client.get(f"/lab/?{query}")
    assert page.status_code == 200
    assert page.context["errors"] == []
    return {side.protocol: side.findings for side in page.context["sides"]}


def scenario(title: str) -> str:
    (one,) = [each for each in SCENARIOS if each.title == title]
    return one.comparison.query


@pytest.mark.cases(ci=0)
def test_a_partition_breaks_classic_3pc_but_not_3pc_with_a_register(client: Client) -> None:
    sides = found(client, scenario("Network partition"))
    assert sides["3pc-classic"].broken == "c and p1 committed, p2 aborted"
    assert sides["3pc"].broken is None
    assert sides["3pc"].outcome == "committed"


def test_another_process_takes_over_from_a_crashed_coordinator(client: Client) -> None:
    side = found(client, scenario("Coordinator crash"))["2pc"]
    assert side.outcome == "committed"
    assert side.uncertain_us < 50_000  # the worker was down for 200 ms


@pytest.mark.cases(ci=0)
def test_paxos_commit_ends_before_the_coordinators_database_is_back(client: Client) -> None:
    sides = found(client, scenario("Coordinator database outage"))
    assert sides["2pc"].uncertain_us > 16_000_000 > sides["paxos"].uncertain_us


def test_work_whose_reply_was_lost_is_done_once(client: Client) -> None:
    for side in found(client, scenario("Lost reply")).values():
        assert (side.broken, side.outcome) == (None, "committed")


@pytest.mark.cases(ci=0)
def test_past_the_deadline_two_phase_commit_rolls_back_and_a_saga_undoes(client: Client) -> None:
    sides = found(client, scenario("Missed deadline"))
    assert {side.outcome for side in sides.values()} == {"aborted"}
    assert sides["2pc"].uncertain_us > 200_000
    assert sides["saga"].uncertain_us == 0


@pytest.mark.cases(ci=0)
def test_three_phases_cost_more_than_two(client: Client) -> None:
    sides = found(client, scenario("No faults"))
    assert sides["3pc"].statements > sides["2pc"].statements
    assert sides["3pc"].ended_us > sides["2pc"].ended_us


def test_a_link_with_a_fault_for_each_protocol_gives_the_released_run(client: Client) -> None:
    sides = found(
        client,
        "left=3pc-classic&left-fault=partition,30000,c%2Bp1,300000"
        "&right=3pc&right-fault=partition,9500,database+1,300000&seed=1",
    )
    assert sides["3pc-classic"].broken == "c and p1 committed, p2 aborted"
    assert sides["3pc-classic"].ended_us == 109_850
    assert round(sides["3pc"].uncertain_us, -5) == 4_900_000


@pytest.mark.cases(ci=0)
def test_only_a_commit_without_blocking_is_green(client: Client) -> None:
    def verdicts(title: str) -> list[str]:
        page = client.get(f"/lab/?{scenario(title)}").text
        return re.findall(r'-verdict">(.*?)</header>', page, flags=re.DOTALL)

    for verdict in verdicts("No faults"):
        assert 'data-s="ok"' in verdict
        assert "No blocking" in verdict
    blocked, aborted = verdicts("Missed deadline")
    assert "Blocked for 212 ms" in blocked
    assert 'data-s="ok"' not in blocked + aborted
    violated, _ = verdicts("Network partition")
    assert "Coordinator + Participant 1 committed, but Participant 2 aborted" in violated


@pytest.mark.cases(ci=0)
def test_a_fault_can_be_left_out(client: Client) -> None:
    page = client.get("/lab/?left=2pc&left-fault=crash,1,caller,5000&left-fault=message-lost,2")
    (_, without, _), _ = page.context["sides"][0].faults
    assert [each[0] for each in client.get(f"/lab/?{without}").context["sides"][0].faults] == [
        "Message 2 is lost"
    ]


def test_a_fault_that_never_triggers_is_marked(client: Client) -> None:
    faults = {
        "message-lost,2": True,
        "crash,1,prepare a1,5000": True,
        "crash,99,caller,5000": False,
        "message-late,99,,5000": False,
        "partition,2000,caller,1000": True,
        "database-crash,19000000,rows,1000": False,
    }
    page = client.get("/lab/", {"left": "2pc", "left-fault": list(faults)})
    side = page.context["sides"][0]
    assert (
        dict(zip(side.fault_params, [struck for *_, struck in side.faults], strict=True)) == faults
    )
    assert page.content.decode().count("never triggered") == 3


@pytest.mark.cases(ci=0)
def test_a_seed_gives_the_same_schedule_as_the_simulate_command(client: Client) -> None:
    page = client.get("/lab/?left=2pc&right=paxos&seed=77&world=seed&left-fault=message-lost,1")
    drawn = fault_syntax.parse_fault(page.context["sides"][0].fault_params[0])
    assert page.context["sides"][0].faults[0][0] == planned_fault_text(drawn)
    assert len(page.context["sides"][0].faults) > 5
    again = client.get(f"/lab/?{page.context['comparison'].query}")
    assert again.context["sides"][0].findings == page.context["sides"][0].findings


@pytest.mark.cases(ci=0)
def test_the_counterexample_link_reproduces_the_violation(client: Client) -> None:
    page = client.get("/lab/?left=3pc-classic&right=2pc&many=1")
    classic, register = page.context["many"]
    assert classic.tried.campaign.broken > 0 == register.tried.campaign.broken
    (link,) = re.findall(r'href="\?([^"]+)">smallest', page.content.decode())
    sides = found(client, unescape(link))
    assert sides["3pc-classic"].broken is not None
    assert sides["2pc"].broken is None


def test_only_one_campaign_runs_at_a_time(client: Client) -> None:
    with random_fault_runs._campaign_lock:
        page = client.get("/lab/?many=1")
    assert "Another user is running schedules" in page.content.decode()


@pytest.mark.cases(ci=0)
@pytest.mark.parametrize(
    ("query", "told"),
    [
        ("left=4pc", "Unknown protocol “4pc”"),
        ("fault=flood", "Unknown fault “flood”. Choose from partition"),
        ("seed=x", "“x” is not a valid seed"),
        ("seed=0", "“0” is not a valid seed"),
        ("seed=99999999999999999999999", "is not a valid seed"),
        ("left=2pc&left-fault=boo", "“boo”. Write it as KIND"),
        ("left=2pc&left-fault=boo,1", "“boo” is not a kind of fault. Choose from message-lost"),
        ("left=2pc&left-fault=crash,x", "“x” is not an integer"),
        ("left-fault=clock-jump,1", "This protocol has no “clock-jump”"),
        ("left-fault=crash,0,c", "0 is not a valid position"),
        ("left-fault=partition,-1,c", "-1 is not a valid time"),
        ("left-fault=partition,1,c,90000000", "from 0 to 20 s"),
        ("left-fault=message-lost,1,c", "takes no target"),
        ("left-fault=crash,1,c%2Bp1", "only one target"),
        ("left=2pc&left-fault=crash,1,nobody", "nobody"),
        ("left=2pc&" + "&".join(f"left-fault=message-lost,{n}" for n in range(1, 30)), "first 20"),
    ],
)
def test_invalid_parameters_are_reported_and_ignored(client: Client, query: str, told: str) -> None:
    page = client.get(f"/lab/?{query}")
    assert told in " ".join(page.context["errors"])
    assert len(page.context["sides"]) == 2


def test_the_lab_requires_a_login() -> None:
    assert Client().get("/lab/").status_code == 302
