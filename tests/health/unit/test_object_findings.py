"""Which objects each problem is about."""

import pytest

from coordination.health.object_findings import RULES, object_findings
from coordination.health.root_causes import group
from coordination.health.types import Cause, Health, HealthStatus, Problem

NOT_ABOUT_OBJECTS = {
    "not_migrated",
    "grant_missing",
    "commit_unsupported",
    "sessions_blocked",
    "database_slow",
    "key_missing",
    "calls_rejected",
    "module_skipped",
    "data_abandoned",
    "verdict_overdue",
    "orphan_branch",
    "vacuum_blocked",
    "events_dropped",
    # These count ended work, whose rows already say that it has failed.
    "commits_stopped",
    "aborts_spiking",
    "participant_failing",
    "celery_task_failing",
    "celery_tasks_failed",
    "celery_tasks_discarded",
}


@pytest.fixture(autouse=True)
def _project(settings):
    back = {"BACKEND": "coordination.caches.WriteBackCache", "LOCATION": "redis://a"}
    notify = {"BACKEND": "coordination.caches.WriteNotifyCache", "LOCATION": "redis://a"}
    settings.CACHES = {"back": back, "beside": notify, "far": notify | {"LOCATION": "redis://b"}}
    backend = {"BACKEND": "coordination.django_tasks.backend.QueueBackend", "QUEUES": ["a", "b"]}
    settings.TASKS = {"default": backend | {"OPTIONS": {"USING": "redis"}}}


def problem(cause, subject=""):
    return Problem(cause=Cause(cause), subject=subject, status=HealthStatus.DEGRADED)


def scopes_of(*problems):
    findings = object_findings(Health(status=HealthStatus.DEGRADED, problems=group(problems)))
    return [{" ".join(scope) for scope in finding.scopes} for finding in findings]


def test_every_cause_is_about_objects_or_known_not_to_be():
    assert set(Cause) - RULES.keys() == NOT_ABOUT_OBJECTS


@pytest.mark.parametrize(
    ("cause", "subject", "expected"),
    [
        ("flusher_missing", "", {"system processes", "cache back"}),
        ("cache_unreachable", "back", {"cache back", "cache beside"}),
        ("database_unreachable", "default", {"store database"}),
        ("task_worker_missing", "", {"queue redis tasks.a", "queue redis tasks.b", "waiting_in b"}),
        ("task_worker_missing", "default a", {"queue redis tasks.a", "waiting_in a"}),
    ],
)
def test_a_problem_reaches_the_objects_that_depend_on_its_subject(cause, subject, expected):
    (scopes,) = scopes_of(problem(cause, subject))
    assert expected <= scopes
    assert scopes.isdisjoint({"cache far", "store redis"})


def test_a_symptom_is_not_repeated_for_the_objects_of_its_cause():
    found = scopes_of(problem("flusher_missing"), problem("cache_unflushed", "back"))
    assert found == [{"system processes", "cache back"}]
