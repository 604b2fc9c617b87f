"""Each problem that can page an operator, under `concord run` and with the real thresholds.

The drills of one site run at the same time. Any other problem meanwhile is a false alarm.
"""

import os
import subprocess
import sys
from contextlib import ExitStack
from uuid import uuid4

import pytest

from tests.support.scratch_databases import migrated_template, scratch_database
from tests.support.setups.launching import TASKS_APPS
from tests.support.supervisor.projects import UserProject

SAMPLE = "task.hanging task.some_inputs_failing queue.without_consumer lock.stuck commit.in_doubt"
SOAKED = {
    "tasks": """task.advancing_in_threads task.advancing_in_processes task.all_failing
        task.brief_outage_beside_a_bad_input task.outliving_the_timeout task.skipped
        task.schedule_failing task.schedule_overdue queue.backlog queue.dead_letters
        queue.full_queue_behind_the_outbox commit.mostly_failing""",
    "processes": "process.task_worker process.consumer commit.all_failing",
    "participant": "commit.one_participant_failing commit.compensation_failing lock.deadlock",
    "interference": "commit.heuristic commit.blocked_sessions",
    "peer": "commit.silent_peer",
}
TASK_QUEUES = "default hanging threads processes patient mail calm overrun skipped"
TASKS = {
    "BACKEND": "coordination.django_tasks.QueueBackend",
    "QUEUES": [*TASK_QUEUES.split(), "failing-schedule", "overdue-schedule"],
    "OPTIONS": {"QUEUES": {"processes": {"POOL": "processes"}, "patient": {"BACKOFF_MAX": 3600}}},
}


def site_settings(drills, databases, node):
    stores = {"database": {"BACKEND": "database"}}
    if "deadlock" in drills:
        redis = {"BACKEND": "redis", "LOCATION": os.environ["REDIS_URL"]}
        stores |= {alias: redis | {"PREFIX": node + alias} for alias in ("east", "west")}
    if "blocked_sessions" in drills:  # health checks only the databases that are in use
        stores["archive"] = {"BACKEND": "database", "USING": "archive"}
    settings = {
        "INSTALLED_APPS": ["coordination", "tests.support.drills.commits"],
        "DATABASES": databases,
        "COORDINATION": {"NODE": node, "STORES": stores, "DEFAULT": "database"},
    }
    if "task" in drills:
        settings["INSTALLED_APPS"] += [*TASKS_APPS, "tests.support.drills.work"]
        settings["TASKS"] = {"default": TASKS}
    return settings


def with_peer(settings, peer):
    peers = {"PEERS": {peer: {"1": "s" * 32}}}
    return settings | {
        "CELERY_BROKER_URL": os.environ["REDIS_URL"],
        "COORDINATION": settings["COORDINATION"] | peers,
    }


def add_databases(stack, prefix, *aliases):
    url = os.environ["DATABASE_URL"]
    return {
        alias: stack.enter_context(scratch_database(url, f"{prefix}_{alias}", migrated_template()))
        for alias in aliases
    }


@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    "drills",
    [
        pytest.param(SAMPLE, id="sample"),
        *(pytest.param(names, id=site, marks=pytest.mark.soak) for site, names in SOAKED.items()),
    ],
)
def test_health_names_each_fault_and_returns_to_ok(drills, tmp_path):
    node = f"drill{uuid4().hex[:6]}"
    with ExitStack() as stack:
        databases = add_databases(stack, node, "default", "bank", "archive")
        settings = site_settings(drills, databases, node)
        files = {}
        if "peer" in drills:
            peer = f"{node}peer"
            settings = with_peer(settings, peer)
            settings["COORDINATION"]["PARTICIPANTS"] = [("peer.*", peer)]
            theirs = site_settings(drills, add_databases(stack, peer, "default", "bank"), peer)
            theirs = with_peer(theirs, node) | {"SECRET_KEY": "only-for-tests"}
            files["orders/peer_settings.py"] = f"globals().update({theirs!r})"
        project = UserProject(tmp_path, f"globals().update({settings!r})", files)
        project.environment["DJANGO_SETTINGS_MODULE"] = "orders.settings"
        project.environment.pop("CELERY_BROKER_URL", None)
        run = stack.enter_context(project.run())
        stack.callback(run.stop)

        command = [sys.executable, "-u", "-m", "tests.support.drills", *drills.split()]
        driver = subprocess.run(command, cwd=tmp_path, env=project.environment, check=False)

        assert driver.returncode == 0
