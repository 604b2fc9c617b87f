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

SAMPLE = """task.hanging task.some_inputs_failing queue.without_consumer lock.stuck
    lock.held_for_an_hour commit.in_doubt"""
SOAKED = {
    "tasks": """task.advancing_in_threads task.advancing_in_processes task.all_failing
        task.brief_outage_beside_a_bad_input task.outliving_the_timeout task.skipped
        task.schedule_failing task.schedule_overdue queue.backlog queue.dead_letters
        queue.full_queue_behind_the_outbox commit.mostly_failing task.unknown_to_the_worker
        task.postponed_for_long task.failure_handler_overdue""",
    "processes": "process.task_worker process.consumer commit.all_failing commit.orphan_branch",
    "participant": """commit.one_participant_failing commit.compensation_failing lock.deadlock
        lock.stuck_in_another_database""",
    "workers": """process.prepare_worker process.call_worker commit.node_without_worker
        commit.listed_database_without_tables celery.refused_by_the_broker""",
    "outage": """block.deciding_database_down task.crashing_its_process task.final_step_overdue
        task.failed_for_good""",
    "upkeep": "process.sweeper process.observer",
    "celery": """celery.some_inputs_failing celery.brief_outage_beside_a_bad_input
        celery.all_failing celery.without_worker celery.lost_with_its_worker
        celery.held_after_a_purge""",
    "beats": """beat.killed_beside_another beat.embedded_and_shut_down beat.stuck_in_a_tick
        beat.frozen_with_database_scheduler beat.redeployed_and_asleep beat.one_of_two_shared
        beat.entry_failing""",
    "interference": "commit.heuristic commit.blocked_sessions",
    "peer": "commit.silent_peer",
}
TASK_QUEUES = """default hanging threads processes patient mail calm overrun skipped unknown
    postponed handlers steps crashing final failing-schedule overdue-schedule"""
TASKS = {
    "BACKEND": "coordination.django_tasks.QueueBackend",
    "QUEUES": TASK_QUEUES.split(),
    "OPTIONS": {
        "QUEUES": {
            "processes": {"POOL": "processes"},
            "crashing": {"POOL": "processes"},
            "patient": {"BACKOFF_MAX": 3600},
        }
    },
}


def site_settings(drills, databases, node):
    stores = {"database": {"BACKEND": "database"}}
    if "deadlock" in drills:
        redis = {"BACKEND": "redis", "LOCATION": os.environ["REDIS_URL"]}
        stores |= {alias: redis | {"PREFIX": node + alias} for alias in ("east", "west")}
    if "deadlock" in drills or "blocked_sessions" in drills:  # health checks only what is in use
        stores["archive"] = {"BACKEND": "database", "USING": "archive"}
    settings = {
        "INSTALLED_APPS": ["coordination", "tests.support.drills.commits"],
        "DATABASES": databases,
        "COORDINATION": {"NODE": node, "STORES": stores, "DEFAULT": "database"},
    }
    if "celery." in drills or "call_worker" in drills:
        settings["INSTALLED_APPS"].append("tests.support.drills.celery_work")
        settings["CELERY_BROKER_URL"] = os.environ["REDIS_URL"]
        settings["CELERY_TASK_DEFAULT_QUEUE"] = node
        settings["COORDINATION"]["CELERY_OUTBOX"] = "celery." in drills
    if "beat." in drills:
        settings["INSTALLED_APPS"].append("django_celery_beat")
        settings["CELERY_BROKER_URL"] = os.environ["REDIS_URL"]
        settings["CELERY_TASK_DEFAULT_QUEUE"] = node
    if "node_without_worker" in drills:
        settings["COORDINATION"]["PARTICIPANTS"] = [("depot.*", f"{node}depot"), ("drill.*", node)]
    if "listed_database" in drills:
        settings["COORDINATION"]["ATOMIC_DATABASES"] = ["default", "archive"]
    if "block." in drills:
        settings["COORDINATION"]["ATOMIC_DATABASES"] = ["bank", "archive"]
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
        if "beat." in drills:
            project.manage("migrate", "django_celery_beat")
        run = stack.enter_context(project.run())
        stack.callback(run.stop)

        command = [sys.executable, "-u", "-m", "tests.support.drills", *drills.split()]
        driver = subprocess.run(command, cwd=tmp_path, env=project.environment, check=False)

        assert driver.returncode == 0
