"""Incidents open once, stay open while any tracker sees their problem, and close once."""

from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import pytest
from django.db.models import F
from django.db.models.functions import Now

from coordination.base.observer.records import Violation
from coordination.health.api import read_health
from coordination.health.records import Incident
from coordination.health.server_checks import database_pool
from coordination.health.thresholds import CATCH_UP_MS
from coordination.health.tracker import (
    CLOSE_AFTER_MS,
    IDLE_SAVE_MS,
    OPEN_AFTER_MS,
    RESTART_MS,
    IncidentTracker,
)
from coordination.health.types import Cause, Health, HealthStatus, Problem
from coordination.runtime import clock
from coordination.runtime.wakeup import Wakeup
from tests.support.dashboard import queues
from tests.support.dashboard.workers import forget_workers, known, tell
from tests.support.databases import ALIASES
from tests.support.health import all_processes_running, observer_reported
from tests.support.stack import Stack
from tests.support.waiting import until

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

START = 1_800_000_000_000
OK = Health(status=HealthStatus.OK)


@pytest.fixture(autouse=True)
def _close_connections():
    yield
    database_pool("default").drop()


def having(cause=Cause.STUCK, status=HealthStatus.DEGRADED, subject="", **params):
    problem = Problem(cause=cause, subject=subject, status=status, params=params)
    return Health(status=status, problems=(problem,))


def see(health, *offsets_ms, tracker=None):
    tracker = tracker or IncidentTracker("default")
    for offset_ms in offsets_ms:
        tracker.record(health, START + offset_ms)
    return tracker


def let_a_minute_pass():
    columns = ("started_at", "last_seen_at", "ended_at")
    Incident.objects.update(**{name: F(name) - timedelta(minutes=1) for name in columns})


def open_causes():
    return list(Incident.objects.filter(ended_at=None).values_list("cause", flat=True))


def test_only_a_problem_that_lasts_opens_an_incident():
    tracker = see(having(), 0, OPEN_AFTER_MS - 1)
    see(OK, OPEN_AFTER_MS, tracker=tracker)
    see(having(), 10_000, tracker=tracker)
    assert not Incident.objects.exists()

    see(having(status=HealthStatus.DOWN), 10_000 + OPEN_AFTER_MS, tracker=tracker)
    see(having(count=7), 20_000, tracker=tracker)

    incident = Incident.objects.get()
    assert (incident.status, incident.ended_at) == ("down", None)
    assert str(incident.problem.title) == "7 transactions are stuck"


def test_a_process_gets_time_to_start():
    tracker = see(having(Cause.CALL_WORKER_MISSING), 0, RESTART_MS - 1)
    assert open_causes() == []

    see(having(Cause.CALL_WORKER_MISSING), RESTART_MS, tracker=tracker)
    assert open_causes() == ["call_worker_missing"]


def test_concurrent_trackers_open_one_incident():
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda _: see(having(), *range(0, 40_000, 4_000)), range(4)))

    assert Incident.objects.count() == 1


def test_an_incident_closes_only_when_no_tracker_sees_its_problem():
    worried, calm = see(having(), 0, OPEN_AFTER_MS), see(OK, 0)
    let_a_minute_pass()
    see(having(), 60_000, tracker=worried)
    # Keep the sighting recent, however slowly this test runs.
    assert Incident.objects.filter(last_seen_at__gt=F("started_at") + timedelta(minutes=1)).update(
        last_seen_at=Now() + timedelta(hours=1)
    )
    see(OK, 60_000, tracker=calm)
    assert open_causes() == ["stuck"]

    Incident.objects.update(last_seen_at=Now() - timedelta(seconds=30))
    see(OK, 0, CLOSE_AFTER_MS - 1)  # a tracker that has just started
    see(Health(status=HealthStatus.OK, unknown=frozenset({Cause.STUCK})), 62_000, tracker=calm)
    assert open_causes() == ["stuck"]

    see(OK, 64_000, tracker=calm)
    closed = Incident.objects.get()
    assert closed.ended_at == closed.last_seen_at

    see(having(), 66_000, tracker=worried)
    assert Incident.objects.get(ended_at=None).started_at >= closed.ended_at


def test_a_symptom_opens_no_incident_and_keeps_its_own_open():
    def symptom(cause):
        return {"cause": cause, "subject": "", "status": "degraded", "params": {}}

    tracker = see(having(), 0, OPEN_AFTER_MS)
    let_a_minute_pass()
    outage = having(Cause.BROKER_UNREACHABLE, symptoms=[symptom("stuck"), symptom("in_doubt")])
    see(outage, 60_000, 70_000, tracker=tracker)

    assert sorted(open_causes()) == ["broker_unreachable", "stuck"]


def test_an_outage_of_the_incidents_database_is_recorded_afterwards_and_once():
    outage = having(Cause.DATABASE_UNREACHABLE, subject="default", is_coordinator=True)
    early, late = see(outage, 0, 60_000), see(outage, 0, 60_000)
    assert not Incident.objects.exists()

    see(OK, 62_000, tracker=early)
    let_a_minute_pass()
    see(OK, 122_000, tracker=early)
    see(OK, 3_600_000, tracker=late)

    incident = Incident.objects.get()
    assert incident.ended_at - incident.started_at == timedelta(minutes=1)


def test_old_incidents_are_pruned_and_those_of_a_newer_version_left_open():
    for cause, days in (("stuck", 36), ("backlog", 30), ("of_the_future", None)):
        long_ago = Now() - timedelta(days=40)
        ended_at = days and Now() - timedelta(days=days)
        Incident.objects.create(
            cause=cause, started_at=long_ago, last_seen_at=long_ago, ended_at=ended_at
        )

    see(OK, 0, CLOSE_AFTER_MS)

    assert set(Incident.objects.values_list("cause", flat=True)) == {"backlog", "of_the_future"}
    assert open_causes() == ["of_the_future"]


def test_the_sweeper_records_incidents_without_an_observer(servers, process_environment):
    Violation.objects.create(verdict="atomicity", gid="x", kind="mixed")
    stack = Stack(servers, process_environment)
    stack.start("sweep")
    try:
        until(lambda: "verdict_violated" in open_causes(), "an incident", within_s=90)
    finally:
        stack.stop()
        forget_workers()


def open_incident(cause, subject=""):
    long_ago = Now() - timedelta(minutes=10)
    Incident.objects.create(
        cause=cause, subject=subject, started_at=long_ago, last_seen_at=long_ago
    )


def test_an_idle_tracker_rarely_queries_and_wakes_the_senders_only_at_a_change():
    wakeup = Wakeup()
    tracker = see(OK, 0, tracker=IncidentTracker("default", wakeups=[wakeup]))

    def wakes(health, *offsets_ms):
        see(health, *offsets_ms, tracker=tracker)
        return wakeup.wait(0)

    open_incident("of_another_tracker")
    assert not wakes(OK, IDLE_SAVE_MS - 1)
    assert wakes(OK, IDLE_SAVE_MS)
    assert not wakes(OK, IDLE_SAVE_MS + 1)
    Incident.objects.update(ended_at=Now())
    assert wakes(OK, IDLE_SAVE_MS + 2)
    assert wakes(having(), IDLE_SAVE_MS + 3, IDLE_SAVE_MS + 3 + OPEN_AFTER_MS)


def test_a_restarted_observer_waits_for_samples_before_it_closes_a_queues_incident():
    open_incident("dead_letters", "redis emails"), open_incident("stuck")

    tracker = see(OK, 0, CLOSE_AFTER_MS, 60_000)
    assert open_causes() == ["dead_letters"]

    see(OK, 80_000, tracker=tracker)
    assert open_causes() == []


def test_only_the_incident_of_a_queue_that_cannot_be_sampled_stays_open():
    queues.record("unsampled", ready=5, oldest_s=600, seen_at=queues.ago(60))
    queues.record("removed", ready=5, oldest_s=600, seen_at=queues.ago(7_200))
    queues.record("drained", seen_at=queues.ago(-600))
    for name in ("unsampled", "removed", "drained"):
        open_incident("consumer_missing", f"redis {name}")
    with all_processes_running():
        health = read_health(fresh=True)

    see(health, 0, 80_000)

    assert health.status is HealthStatus.OK
    assert [each.subject for each in Incident.objects.filter(ended_at=None)] == ["redis unsampled"]


@pytest.mark.parametrize("role", ["observe", "sweep"])
@pytest.mark.parametrize(
    ("heartbeat_ago_s", "opens_after_ms"),
    [
        pytest.param(None, RESTART_MS, id="shut down"),
        pytest.param(600, RESTART_MS, id="shut down after an earlier crash"),
        pytest.param(11, OPEN_AFTER_MS, id="crashed"),
    ],
)
def test_only_a_clean_shutdown_gets_time_to_restart(role, heartbeat_ago_s, opens_after_ms):
    tracker = IncidentTracker("default")
    with all_processes_running():
        running_ms = clock.time_ms()
        if role == "observe":
            observer_reported(ago_s=11)
        known().remove(role)
        if heartbeat_ago_s:
            tell(role, kind=role, ago_s=heartbeat_ago_s)
        health = read_health(fresh=True)
    missing_ms = clock.time_ms()
    tracker.record(OK, running_ms - 3_600_000)
    tracker.record(OK, running_ms - 2_000)

    tracker.record(health, missing_ms)
    tracker.record(health, missing_ms + opens_after_ms - 1)
    assert open_causes() == []

    tracker.record(health, missing_ms + opens_after_ms)
    assert len(open_causes()) == 1


def test_work_that_an_outage_has_delayed_gets_time_to_catch_up():
    tracker = see(having(Cause.DATABASE_UNREACHABLE, subject="billing"), 0, 10_000)

    see(having(Cause.STUCK), 11_000, 10_000 + CATCH_UP_MS, tracker=tracker)
    assert "stuck" not in open_causes()

    see(having(Cause.STUCK), 11_000 + CATCH_UP_MS, tracker=tracker)
    assert "stuck" in open_causes()


def test_work_that_is_newer_than_an_outage_gets_no_time_to_catch_up():
    tracker = see(having(Cause.DATABASE_UNREACHABLE, subject="billing"), 0, 10_000)
    see(OK, 11_000, tracker=tracker)
    stuck = Problem(cause=Cause.STUCK, status=HealthStatus.DEGRADED, since_ms=START + 12_000)

    see(Health(status=stuck.status, problems=(stuck,)), 42_000, 46_000, tracker=tracker)

    assert "stuck" in open_causes()
