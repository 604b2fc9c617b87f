"""The assessment of facts: which problems they show, and how those are grouped."""

import json
from collections import defaultdict
from dataclasses import replace
from itertools import permutations

import pytest

from coordination.health.assessment import ProblemSighting, assess, remember
from coordination.health.core.deadlock_rules import parse_contended
from coordination.health.core.peer_rules import PeerWait
from coordination.health.facts import (
    CoordinatorFacts,
    HealthFacts,
    ObjectSample,
    ProjectNeeds,
    QueueFacts,
    ServerOutage,
    ServerUse,
)
from coordination.health.reachability import ProbeHistory
from coordination.health.rules.catalog import RULE_SETS
from coordination.health.types import AffectedObject, Cause, HealthStatus, ObserverProgress, Problem
from coordination.transactions.core.endings import Ending, EndingCount
from coordination.workers.heartbeats.types import LastHeartbeat, ProcessKind, ProcessStatus
from coordination.workers.supervisor.roles import Role

NOW = 1_800_000_000_000
NEEDS = ProjectNeeds(
    node="shop", roles=frozenset(Role), participant_nodes=frozenset({"shop", "legacy"}), acceptors=3
)
KINDS = {"sweep": "sweep", "observe": "observe", "flush": "flush", "tasks": "perform"}
CONSUMERS = replace(NEEDS, consumers=("redis emails", "redis reports"))
TRANSFER = AffectedObject("transaction", "shop-1", "transfer")
DEADLOCK = [
    parse_contended(
        {
            "key": f"redis lock {holder}",
            "name": holder,
            "holders": [{"owner": holder}],
            "waiters": [{"owner": waiter, "since": "2020-01-01T00:00:00+00:00"}],
        }
    )
    for holder, waiter in permutations(("ann", "bob"))
]


def heartbeat(name, ago_ms):
    queue = name if "." in name else f"shop.{name}"
    kind = ProcessKind(KINDS.get(name, "worker"))
    report = ProcessStatus(kind=kind, host="a", pid=1, up_ms=60_000, queues=(queue,))
    return LastHeartbeat(name=name, ago_ms=ago_ms, report=report)


def consuming(base, *queues):
    """Return the facts with a live consumer for each of the queues."""
    status = {"kind": ProcessKind.CONSUME, "host": "a", "pid": 1, "up_ms": 60_000}
    reports = [ProcessStatus.read(ProcessStatus(consumes=q, **status).text()) for q in queues]
    live = [LastHeartbeat(name=each.consumes, ago_ms=0, report=each) for each in reports]
    return replace(base, heartbeats=[*base.heartbeats, *live])


def observer(age_ms, *, lagging=False):
    stopped = age_ms > 10_000 and not lagging
    return ObserverProgress(
        is_stopped=stopped, is_lagging=lagging, as_of_ms=NOW - age_ms, age_ms=age_ms
    )


def facts(*, silent=(), gone=(), outages=(), needs=NEEDS, outcomes=(), **coordinator):
    """Return the facts of a healthy system, but for the arguments."""
    names = [name for name in dict.fromkeys([*Role, *silent]) if name not in gone]
    coordinator.setdefault("observer", observer(500))
    return HealthFacts(
        now_ms=NOW,
        needs=needs,
        commits=outcomes,
        outages=outages,
        heartbeats=[heartbeat(name, 11_000 if name in silent else 9_000) for name in names],
        coordinator=CoordinatorFacts(now_ms=NOW, **coordinator),
    )


def blind(**arguments):
    return replace(facts(**arguments), heartbeats=None)


def outage(cause, alias="", **use):
    server = ServerUse(cause=Cause(f"{cause}_unreachable"), alias=alias, **use)
    return ServerOutage(server=server, error="refused", since_ms=NOW - 5_000)


def some(count=1):
    return ObjectSample(count=count, since_ms=NOW - 20_000, objects=(TRANSFER,))


def ended(ending, count, ago_ms, **fields):
    return EndingCount(
        name="transfer",
        ending=ending,
        count=count,
        last_ms=NOW - ago_ms,
        last_gid="shop-1",
        **fields,
    )


def outcomes(done, failed):
    return [
        ended(ending, count, ago_ms)
        for ago_ms in (40_000, 100)
        for ending, count in ((Ending.FAILED, failed), (Ending.DONE, done))
    ]


def queue(name="emails", **fields):
    return [QueueFacts(store="redis", name=name, **fields)]


def acceptor(alias):
    return outage("store", alias, is_essential=False, is_acceptor=True)


def summary(health):
    """Return the problems and notices as `status cause[ subject][ < symptom ...]`."""
    return [
        " < ".join(
            [f"{each.status} {each.cause} {each.subject}".strip()]
            + [symptom.cause for symptom in each.symptoms]
        )
        for each in (*health.problems, *health.notices)
    ]


TIMEOUTS = [ended(Ending.FAILED, 3, 20_000, timed_out=3)]
OLD = {"ready": 40, "oldest_ms": 31_000}
BROKER = outage("broker", address="a:6379")
REDIS = outage("store", "redis", address="a:6379", holds_heartbeats=True)
CASES = {
    "healthy": (facts(), []),
    "prepare": (
        facts(silent=["prepare"], outcomes=TIMEOUTS, in_doubt=some()),
        ["down prepare_worker_missing < commits_stopped < in_doubt"],
    ),
    "prepare without participants in workers": (
        facts(gone=["prepare"], needs=replace(NEEDS, participant_nodes=frozenset()), stuck=some()),
        ["degraded prepare_worker_missing", "degraded stuck"],
    ),
    "finish": (facts(silent=["finish"], stuck=some()), ["degraded finish_worker_missing < stuck"]),
    "call and sweeper": (
        facts(gone=["call", "sweep"]),
        ["degraded call_worker_missing", "degraded sweeper_missing"],
    ),
    "worst first": (
        facts(gone=["sweep", "flush"], unflushed={"rates": some()}),
        ["down flusher_missing < cache_unflushed", "degraded sweeper_missing"],
    ),
    "task worker": (
        facts(gone=["tasks"], queues=queue("tasks.default", **OLD, delivered=0)),
        ["down task_worker_missing < consumer_missing"],
    ),
    "every declared consumer runs": (consuming(facts(needs=CONSUMERS), *CONSUMERS.consumers), []),
    "one declared consumer is missing": (
        consuming(facts(needs=CONSUMERS, queues=queue(**OLD, delivered=0)), "redis reports"),
        ["down consumer_stopped redis emails < consumer_missing"],
    ),
    "roles that are not needed": (facts(gone=Role, needs=replace(NEEDS, roles=frozenset())), []),
    "nothing runs": (
        facts(
            gone=Role,
            observer=observer(60_000),
            needs=replace(NEEDS, roles=frozenset({Role.PREPARE, Role.OBSERVE})),
        ),
        ["down all_processes_missing < prepare_worker_missing < observer_missing"],
    ),
    "another node's worker is silent": (
        facts(silent=["legacy.prepare"]),
        ["down participant_worker_missing legacy.prepare"],
    ),
    "another node takes no requests": (
        facts(unclaimed={"legacy": some()}, in_doubt=some()),
        ["down participant_worker_missing legacy.prepare < in_doubt"],
    ),
    "a live worker is slow": (facts(unclaimed={"shop": some()}), []),
    "no heartbeats": (blind(), []),
    "no heartbeats, and undone work": (
        blind(unclaimed={"shop": some()}, sweep_overdue_ms=11_000),
        ["down prepare_worker_missing", "degraded sweeper_missing"],
    ),
    "stale records raise nothing": (
        facts(
            observer=observer(11_000),
            queues=queue(**OLD, dead=9, new_dead=9),
            unflushed={"rates": some()},
            contended_locks=DEADLOCK,
        ),
        ["degraded observer_missing"],
    ),
    "observer a little behind": (
        facts(observer=observer(11_000, lagging=True), contended_locks=DEADLOCK),
        ["ok observer_lagging"],
    ),
    "observer far behind": (
        facts(observer=observer(31_000, lagging=True)),
        ["degraded observer_lagging"],
    ),
    "broker": (
        facts(outages=[BROKER], silent=["call", "sweep"], outcomes=TIMEOUTS),
        [
            "down broker_unreachable < commits_stopped",
            "degraded sweeper_missing",
        ],
    ),
    "one Redis is broker and store": (
        blind(outages=[REDIS, BROKER], observer=observer(11_000)),
        ["down broker_unreachable < store_unreachable"],
    ),
    "one server has two databases": (
        replace(
            facts(
                outages=[
                    outage("database", "a", address="db:5432"),
                    outage("database", "b", address="other:5432"),
                    outage("database", "default", address="db:5432", is_coordinator=True),
                ]
            ),
            coordinator=None,
        ),
        ["down database_unreachable default < database_unreachable", "down database_unreachable b"],
    ),
    "a minority of acceptors": (facts(outages=[acceptor("a")]), ["degraded store_unreachable a"]),
    "a majority of acceptors": (
        facts(outages=[acceptor("a"), acceptor("b")]),
        ["down store_unreachable a", "down store_unreachable b"],
    ),
    "pending migration": (facts(has_incident_table=False), ["degraded not_migrated default"]),
    "violation": (
        facts(violations={"atomicity": some()}, heuristic=some()),
        ["degraded verdict_violated atomicity < heuristic"],
    ),
    "timeouts only": (facts(outcomes=TIMEOUTS), ["down commits_stopped"]),
    "some aborts": (facts(outcomes=outcomes(45, 55)), []),
    "many aborts": (facts(outcomes=outcomes(30, 70)), ["degraded aborts_spiking"]),
    "deadlock": (facts(contended_locks=DEADLOCK), ["degraded deadlock"]),
    "no consumer": (
        facts(queues=queue(**OLD, delivered=0, published=5)),
        ["down consumer_missing redis emails"],
    ),
    "no consumer of a burst before the queue's first sample": (
        facts(queues=queue(ready=5, oldest_ms=31_000, depths=[5, 5, 5], delivered=0)),
        ["down consumer_missing redis emails"],
    ),
    "abandoned queue": (
        facts(queues=queue(**OLD | {"oldest_ms": 301_000}, delivered=0)),
        ["degraded consumer_missing redis emails"],
    ),
    "slow consumer": (
        facts(queues=queue(**OLD, delivered=0, in_flight=1, depths=[30, 40])),
        ["degraded backlog redis emails"],
    ),
    "shrinking backlog": (
        facts(queues=queue(**OLD, delivered=9, depths=[90, 40])),
        ["ok backlog redis emails"],
    ),
    "paused": (facts(queues=queue(**OLD, is_paused=True)), ["ok backlog redis emails"]),
    "old messages just became ready": (facts(queues=queue(**OLD, depths=[0, 0, 40])), []),
    "growth without ages": (
        facts(queues=queue(ready=50, depths=[10, 20, 30, 40, 50])),
        ["degraded backlog redis emails"],
    ),
    "traffic without ages": (facts(queues=queue(ready=50, depths=[10, 20, 5, 40, 50])), []),
    "old dead letters": (
        facts(queues=queue(dead=99, new_dead=4)),
        ["ok dead_letters redis emails"],
    ),
    "new dead letters": (
        facts(queues=queue(dead=5, new_dead=5)),
        ["degraded dead_letters redis emails"],
    ),
    "redriven dead letters": (facts(queues=queue(dead=0, new_dead=50)), []),
}


@pytest.mark.parametrize("name", CASES)
def test_assessment(name):
    given, expected = CASES[name]

    health = assess(given, {})

    assert summary(health) == expected
    assert health.status == (expected[0].split()[0] if expected else "ok")
    for problem in health.problems:
        stored = replace(problem, params=json.loads(json.dumps(problem.params)))
        assert (str(stored.effect), stored.affected) == (str(problem.effect), problem.affected)


def test_every_cause_is_defined_in_exactly_one_module():
    assert sorted(cause for rules in RULE_SETS for cause in rules.causes) == sorted(Cause)


@pytest.mark.parametrize("cause", Cause)
def test_every_cause_is_described_even_without_parameters(cause):
    problem = Problem(cause=cause, subject="redis emails", status=HealthStatus.DOWN)

    texts = [str(text) for text in (problem.title, problem.effect, problem.fix)]

    assert all(text and "{" not in text for text in texts)
    assert not isinstance(problem.title, str), "the title must be translated for each viewer"


def test_a_problem_names_its_cause_effect_fix_and_transactions():
    (problem,) = assess(CASES["prepare"][0], {}).problems

    assert str(problem.title) == "The prepare worker is not running"
    assert str(problem.effect).endswith(
        "Commits have stopped: transfer. 1 transaction is in doubt."
    )
    assert problem.command == "python manage.py concord run --only prepare"
    assert (problem.affected, problem.since_ms) == ((TRANSFER,), NOW - 11_000)


def test_the_observers_problem_says_how_old_the_data_is():
    (problem,) = assess(facts(observer=observer(200_000)), {}).problems

    assert "The data is 3 minutes old." in str(problem.effect)


def after(earlier, later, *, ms):
    recent = remember({}, assess(earlier, {}), NOW - ms)
    return summary(assess(later, recent))


def test_symptoms_get_time_to_end_after_their_cause():
    outage, aftermath = CASES["broker"][0], facts(silent=["call"], outcomes=TIMEOUTS)

    assert after(outage, aftermath, ms=11_000) == []
    assert after(outage, aftermath, ms=13_000) == ["degraded call_worker_missing"]
    assert after(outage, aftermath, ms=80_000)[0] == "down commits_stopped"


def test_a_worker_without_its_broker_is_unknown_until_it_can_have_reconnected():
    during = assess(CASES["broker"][0], {})
    just_after = assess(facts(silent=["call"]), remember({}, during, NOW - 5_000))

    assert during.roles[Role.SWEEP] is False
    for health in (during, just_after):
        assert health.roles[Role.CALL] is None
        assert Cause.CALL_WORKER_MISSING in health.unknown


@pytest.mark.parametrize("cause", ["broker", "finish"])
def test_a_peer_is_not_blamed_for_the_timeouts_of_our_own_outage(cause):
    fields = {"node": "far", "name": "ship", "asked_ms": NOW - 40_000, "answered_ms": None}
    waits = [PeerWait(gid=gid, has_timed_out=True, is_overdue=False, **fields) for gid in "abc"]

    assert after(CASES[cause][0], facts(peer_waits=waits), ms=30_000) == []
    assert after(CASES[cause][0], facts(peer_waits=waits), ms=80_000) != []


def silent_peer(*ages_s):
    fields = {"node": "far", "name": "ship", "answered_ms": None, "is_overdue": False}
    return [
        PeerWait(gid=str(age_s), asked_ms=NOW - age_s * 1000, has_timed_out=True, **fields)
        for age_s in ages_s
    ]


@pytest.mark.parametrize("cause", ["broker", "finish"])
@pytest.mark.parametrize(
    ("ages_s", "is_named"), [((20, 19, 18), True), ((50, 20, 19, 18), True), ((50, 40, 18), False)]
)
def test_a_peer_is_blamed_for_the_requests_after_our_own_outage(cause, ages_s, is_named):
    found = after(CASES[cause][0], facts(peer_waits=silent_peer(*ages_s)), ms=30_000)

    assert found == (["down participant_worker_missing far.prepare"] if is_named else [])


@pytest.mark.parametrize("cause", ["broker", "prepare"])
def test_commits_that_go_on_failing_are_no_after_effect(cause):
    failing = [ended(Ending.FAILED, 5, ago_ms) for ago_ms in (55_000, 35_000, 100)]

    assert after(CASES[cause][0], facts(outcomes=failing), ms=30_000) == ["down commits_stopped"]
    assert after(CASES[cause][0], facts(outcomes=failing[:2]), ms=30_000) == []


@pytest.mark.parametrize(("first_s", "is_named"), [(28, True), (40, False)])
def test_dead_letters_after_an_outage_of_their_store(first_s, is_named):
    dead = queue(dead=9, new_dead=9, first_dead_ago_ms=first_s * 1000, last_dead_ago_ms=0)

    assert bool(after(facts(outages=[REDIS]), facts(queues=dead), ms=30_000)) is is_named


def test_no_cause_hides_any_problem_that_began_after_it_or_long_before():
    params = defaultdict(bool, address="a:1", holds_heartbeats=True, task="t")
    kinds = [
        Problem(cause=cause, subject="redis emails", status=HealthStatus.DOWN, params=params)
        for cause in Cause
    ]

    def is_reported(symptom, *sightings):
        recent = {seen.problem.key: seen for seen in sightings}
        return bool(assess(replace(facts(), inspected=[symptom]), recent).problems)

    hidden = 0
    for root, symptom in permutations(kinds, 2):
        cause = ProblemSighting(root, at_ms=NOW - 5_000, first_ms=NOW - 20_000)
        if not is_reported(replace(symptom, since_ms=NOW - 6_000), cause):
            hidden += 1
            older = ProblemSighting(symptom, at_ms=NOW - 1_000, first_ms=NOW - 60_000)
            assert is_reported(replace(symptom, since_ms=NOW - 4_000), cause)
            assert is_reported(symptom, cause, older)
    assert hidden > 100


def test_a_peer_that_was_silent_before_stays_named_without_the_finish_worker():
    waits = silent_peer(100, 99, 98)
    recent = {}
    for ago_s in (60, 40, 20):
        recent = remember(recent, assess(facts(peer_waits=waits), recent), NOW - ago_s * 1000)

    health = assess(facts(peer_waits=waits, silent=["finish"]), recent)

    assert summary(health)[0] == "down participant_worker_missing far.prepare"


def test_commits_recover_within_their_incident():
    recovering = CASES["many aborts"][0]

    assert after(facts(outcomes=TIMEOUTS), recovering, ms=1_000) == ["degraded commits_stopped"]


def test_a_backlog_ends_once_it_drains():
    draining, notice = CASES["shrinking backlog"]

    assert after(CASES["slow consumer"][0], draining, ms=1_000) == notice


def test_processes_that_stay_missing_are_reported_when_another_returns():
    nothing_runs = facts(gone=Role, observer=observer(60_000))

    assert after(nothing_runs, facts(gone=["call"]), ms=1_000) == ["degraded call_worker_missing"]


@pytest.mark.parametrize(
    ("start", "lower"),
    [
        ("many aborts", "some aborts"),
        ("new dead letters", "old dead letters"),
    ],
)
def test_a_problem_does_not_end_just_below_its_limit(start, lower):
    assert after(CASES[start][0], CASES[lower][0], ms=1_000) == CASES[start][1]


def test_no_problem_proves_nothing_until_the_records_have_caught_up():
    during = assess(facts(outages=[outage("database", "default", is_coordinator=True)]), {})
    assert assess(facts(), remember({}, during, NOW - 3_000)).awaits_evidence
    assert not assess(facts(), remember({}, during, NOW - 13_000)).awaits_evidence
    assert assess(facts(observer=observer(15_000, lagging=True)), {}).awaits_evidence
    assert assess(replace(facts(), is_coordinator_pending=True), {}).awaits_evidence
    assert not assess(facts(), {}).awaits_evidence


def test_causes_without_evidence_are_unknown():
    assert assess(facts(), {}).unknown == set()
    assert Cause.SWEEPER_MISSING in assess(blind(), {}).unknown
    assert Cause.BACKLOG in assess(facts(observer=observer(11_000)), {}).unknown
    assert Cause.STUCK in assess(replace(facts(), coordinator=None), {}).unknown
    assert Cause.PARTICIPANT_WORKER_MISSING in assess(blind(), {}).unknown


@pytest.mark.parametrize("server", [REDIS, outage("database", "queues")])
def test_queues_are_unknown_until_their_store_has_been_sampled_again(server):
    causes = {Cause.BACKLOG, Cause.CONSUMER_MISSING, Cause.DEAD_LETTERS}
    during = assess(facts(outages=[server]), {})

    assert causes <= during.unknown
    assert causes <= assess(facts(), remember({}, during, NOW - 20_000)).unknown
    assert not assess(facts(), remember({}, during, NOW - 80_000)).unknown
    assert not assess(facts(outages=[acceptor("a"), BROKER]), {}).unknown


@pytest.mark.parametrize(
    ("succeeded_at", "attempts", "is_down"),
    [
        pytest.param(99, [(100, 104)], False, id="one timeout"),
        pytest.param(99, [(100, 104), (104, 108)], True, id="two timeouts"),
        pytest.param(99, [(100, 100), (101, 101), (102, 102)], False, id="a quick restart"),
        pytest.param(99, [(100, 100), (103, 103)], True, id="refused for a while"),
        pytest.param(0, [(100, 100)], False, id="a stale connection"),
        pytest.param(0, [(100, 100), (100, 100)], True, id="refused from the start"),
        pytest.param(0, [(100, 104)], True, id="silent from the start"),
    ],
)
def test_a_server_is_down_only_after_a_confirmed_failure(succeeded_at, attempts, is_down):
    history = ProbeHistory().after_success("facts", succeeded_at)
    for started_at, ended_at in attempts:
        history = history.after_failure("refused", started_at, ended_at)

    assert history.is_down is is_down
    assert not history.after_success("facts", 110).is_down


@pytest.mark.parametrize(
    ("depths", "lasts"),
    [
        pytest.param([50, 50, 50, 50, 50], True, id="level"),
        pytest.param([50, 49, 52, 51, 50], True, id="wavering"),
        pytest.param([50], True, id="after a break in sampling"),
        pytest.param([50, 40, 9, 2, 3], False, id="drained"),
    ],
)
def test_a_backlog_without_ages_lasts_until_it_drains(depths, lasts):
    growing, backlog = CASES["growth without ages"]
    later = facts(queues=queue(ready=depths[-1], depths=depths))

    assert after(growing, later, ms=1_000) == (backlog if lasts else [])
    assert summary(assess(later, {})) == []


def test_queues_are_unknown_until_a_restarted_observer_has_sampled_them():
    during = assess(facts(observer=observer(40_000)), {})

    assert Cause.BACKLOG in assess(facts(), remember({}, during, NOW - 20_000)).unknown
    assert not assess(facts(), remember({}, during, NOW - 80_000)).unknown


def test_a_redis_that_loads_its_data_gets_longer_to_restart():
    loading = "Redis is loading the dataset in memory"
    history = ProbeHistory().after_success(None, 0).after_failure("refused", 1, 1)

    assert history.after_failure("refused", 6, 6).is_down
    assert not history.after_failure(loading, 6, 6).is_down
    assert history.after_failure(loading, 9, 9).is_down


@pytest.mark.parametrize(
    ("served", "expected"),
    [
        (("default mail", "default reports"), []),
        (("default mail",), ["down task_worker_missing default reports"]),
    ],
)
def test_each_task_queue_needs_a_worker(served, expected):
    needs = replace(NEEDS, task_queues=("default mail", "default reports"))
    without = facts(gone=["tasks"], needs=needs)
    worker = heartbeat("tasks", 0)
    worker = replace(worker, report=replace(worker.report, task_queues=served))

    health = assess(replace(without, heartbeats=[*without.heartbeats, worker]), {})

    assert summary(health) == expected
    assert summary(assess(without, {})) == ["down task_worker_missing"]
