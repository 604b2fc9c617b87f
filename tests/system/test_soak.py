"""The whole system under load and faults: no guarantee is violated, and its storage levels off."""

import os
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor, wait
from itertools import chain, cycle

import pytest
from django.db import connections
from django.utils import timezone

from bench.system import readings
from config.servers.ports import free_port
from coordination.base.observer.losses.tables import LossReport
from coordination.base.observer.records import Verdict, Violation
from coordination.health.api import read_health
from coordination.health.records import Incident
from examples.bank.totals import settled_total
from tests.support.dashboard.users import ROOT, Web, viewer
from tests.support.dashboard.workers import forget_workers
from tests.support.stack import COMMANDS, Stack
from tests.support.system import faults, live_objects, usage
from tests.support.waiting import pass_time, until

SECONDS = 60 * float(os.environ.get("SYSTEM_SOAK_MINUTES", "30"))
HEALTHY_S = SECONDS / 3
SAMPLE_EVERY_S, SAMPLES_PER_FAULT = 10, 4
CLIENT = ("-m", "bench.system.load")
KINDS = ("lock", "counter", "message")
LOADS = {
    "bank": ("manage.py", "demo", "--rate=5", "--clerks=4", "--letters=4", "--json"),
    # Slow enough for a busy machine. Storage follows the rate, so the rate must not vary.
    "redis client": (*CLIENT, "redis", *KINDS, "--rate=200"),
    "database client": (*CLIENT, "database", *KINDS, "--rate=60"),
    "second redis client": (*CLIENT, "redis", *KINDS, "--rate=20"),
    "second database client": (*CLIENT, "database", *KINDS, "--rate=20"),
}
# How many operations of each kind bring all of Redis's event streams to their cap.
OPERATIONS_TO_FILL = {"lock": 150_000, "counter": 300_000, "message": 30_000}
# A restart would hide a memory leak, so these are killed only in the first third of the run.
LONG_LIVED = ("observe", "second observe", "sweep", "redis client", "database client")
FIRST_FAULTS = ((faults.kill, "observe"), (faults.kill, "second observe"))
REPEATED_FAULTS = (
    (faults.freeze, "second observe"),
    (faults.kill, "prepare"),
    (faults.freeze, "redis"),
    (faults.kill, "second redis client"),
    (faults.crash_server, "postgresql"),
    (faults.freeze, "observe"),
    (faults.kill, "finish"),
    (faults.restart_server, "redis"),
    (faults.kill, "second sweep"),
    (faults.kill, "second database client"),
    (faults.freeze, "postgresql"),
    (faults.kill, "bank"),
)
VERDICTS = {"atomicity", "mutual_exclusion", "counter_history", "queue_balance"}


@pytest.fixture
def stack(servers, process_environment, tmp_path):
    settings = {
        "DJANGO_SETTINGS_MODULE": "tests.support.system.soak_settings",
        live_objects.FOLDER_VARIABLE: str(tmp_path),
    }
    environment = process_environment | settings | {"LOG_LEVEL": "ERROR", "PORT": str(free_port())}
    forget_workers()
    running = Stack(servers, environment)
    yield running
    running.stop()
    forget_workers()


@pytest.fixture
def web(stack, client, tmp_path):
    """Run a web process with one open dashboard."""
    port = int(stack.environment["PORT"])
    running = Web(port=port, environment=stack.environment, log=tmp_path / "web.log")
    running.start()
    client.force_login(viewer())
    login = {"VIEWER_ORIGIN": running.origin, "VIEWER_SESSION": client.cookies["sessionid"].value}
    stack.run("viewer", ("-m", "bench.system.viewer"), login)
    yield running
    stack.halt("viewer")
    running.stop()


def vacuum():
    """Stand in for an autovacuum whose period is as much shortened as the retention.

    Otherwise dead rows make up most of the tables, and hide their growth.
    """
    with connections["default"].cursor() as cursor:
        cursor.execute(f"VACUUM (SKIP_LOCKED) {', '.join(readings.table_bytes())}")


def fill_event_streams(environment):
    """Write more events than Redis keeps. At the soak's rate, that would take an hour."""
    commands = [
        [sys.executable, *CLIENT, "redis", kind, f"--limit={count}", "--seconds=600"]
        for kind, count in OPERATIONS_TO_FILL.items()
    ]
    clients = [
        subprocess.Popen(each, cwd=ROOT, env=environment, stdout=subprocess.DEVNULL)
        for each in commands
    ]
    assert [each.wait() for each in clients] == [0] * len(clients)


def sample_between_faults(servers, stack, web, objects_folder):
    samples, end = [], time.monotonic() + SECONDS
    planned = chain(FIRST_FAULTS, cycle(REPEATED_FAULTS))
    while time.monotonic() < end:
        for _ in range(SAMPLES_PER_FAULT):
            pass_time(SAMPLE_EVERY_S)
            vacuum()
            pids = {name: stack.pid(name) for name in LONG_LIVED} | {"web": web.process.pid}
            samples.append(usage.sample(pids, objects_folder))
        connections.close_all()
        fault, target = next(planned)
        fault(servers, target)
    return samples


def holding_verdicts():
    return set(Verdict.objects.filter(state="HOLDS").values_list("name", flat=True))


@pytest.mark.soak
@pytest.mark.alone
@pytest.mark.django_db(transaction=True, databases=usage.DATABASES)
@pytest.mark.timeout(SECONDS + 1_500)
def test_the_system_stays_correct_and_bounded_under_load_and_faults(
    servers, stack, web, capsys, tmp_path
):
    fill_event_streams(stack.environment)
    stack.start(*COMMANDS)
    for name in ("observe", "sweep"):
        stack.run(f"second {name}", COMMANDS[name])
    for name, command in LOADS.items():
        stack.run(name, command)

    samples = sample_between_faults(servers, stack, web, tmp_path)
    with capsys.disabled():
        print(f"\nMiB, or thousands of objects, in each third\n{usage.describe(samples)}")
        print(list(Verdict.objects.values_list("name", "state", "checked", "reason")))
    grants = readings.checked_grants()
    until(lambda: readings.checked_grants() > grants, "the load continues")
    stack.halt(*LOADS)
    total = settled_total(wait=120)
    until(lambda: holding_verdicts() >= VERDICTS, "every verdict holds", within_s=180)
    command = [sys.executable, "manage.py", "concord", "verify"]
    verify = subprocess.run(
        command, cwd=ROOT, env=stack.environment, capture_output=True, text=True, check=False
    )

    assert not list(Violation.objects.values_list("verdict", "sentence"))
    assert not list(LossReport.objects.values())
    assert verify.returncode == 0, verify.stdout + verify.stderr
    assert total.conserved
    assert not usage.still_growing(samples)


@pytest.mark.soak
@pytest.mark.alone
@pytest.mark.django_db(transaction=True, databases=usage.DATABASES)
@pytest.mark.timeout(HEALTHY_S + 600)
def test_healthy_system_stays_ok_under_cpu_load_and_through_clean_restarts(servers, stack):
    stack.environment["DEMO_SCENES"] = "1"  # adds a write-back cache, a consumer, tasks and mishaps
    roles = COMMANDS | {"flush": ("manage.py", "concord", "flush")}
    roles["consume"] = ("manage.py", "concord", "consume", "bank.reminders")
    roles["tasks"] = ("manage.py", "concord", "run-tasks")
    # Transactions really do time out if their only prepare worker is slow to start.
    roles["second prepare"] = (*COMMANDS["prepare"][:-1], "second@%h")
    for name, command in roles.items():
        stack.run(name, command)
    stack.run("bank", ("-m", "tests.support.system.demo_without_outages", *LOADS["bank"][1:]))
    for name in ("second redis client", "second database client"):
        stack.run(name, LOADS[name])
    until(lambda: holding_verdicts() >= VERDICTS and not read_health().problems, within_s=180)
    for core in range(os.cpu_count()):
        stack.run(f"busy loop {core}", ("-c", "while True: pass"))
    started, problems = timezone.now(), {}

    def restart_each():
        pause_s = HEALTHY_S / (len(roles) + 2)
        for name, command in roles.items():
            pass_time(pause_s)
            stack.halt(name)
            stack.run(name, command)
        pass_time(pause_s)
        servers.restart("redis")
        pass_time(pause_s)

    with ThreadPoolExecutor(1) as pool:
        restarts = pool.submit(restart_each)
        while wait([restarts], timeout=1).not_done:
            for problem in read_health().problems:
                problems.setdefault(problem.key, (str(timezone.now() - started), problem.params))
    restarts.result()

    assert not list(Violation.objects.values_list("verdict", "sentence"))
    assert not list(LossReport.objects.values())
    assert not problems
    assert not list(Incident.objects.filter(started_at__gte=started))
    until(lambda: holding_verdicts() >= VERDICTS, "every verdict holds")


def test_steady_growth_is_told_from_storage_that_levels_off():
    samples = [
        {
            "table that grows": minute,
            "table that is pruned": min(minute, 5) + minute % 4,
            "memory that leaks": 150 + minute,
            "objects that leak": 800 + 5 * minute,
            "objects of a late backlog": 1200 if minute == 25 else 800,
        }
        for minute in range(30)
    ]

    growing = list(usage.still_growing(samples))
    assert growing == ["table that grows", "memory that leaks", "objects that leak"]


def test_a_brief_spike_in_a_table_neither_counts_as_growth_nor_hides_it():
    samples = [
        {
            "table that is level": 15 if minute == 25 else 9,
            "table that grows": 30 if minute == 15 else minute,
        }
        for minute in range(30)
    ]

    assert list(usage.still_growing(samples)) == ["table that grows"]
