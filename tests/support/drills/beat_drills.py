"""Celery beats that stop in several ways, and beats that only seem to."""

import os
import signal
import sys
from contextlib import contextmanager
from pathlib import Path
from tempfile import mkdtemp

from coordination.workers.beat_reports.repository import read_beats
from tests.support.drills.commands import follow
from tests.support.drills.switches import switched_on
from tests.support.drills.watching import alarm, ends
from tests.support.process_trees import frozen_process
from tests.support.supervisor.projects import in_background
from tests.support.waiting import pass_time, until

CAUSE = "celery_beat_stopped"
SHARED = ("beat", "--scheduler=coordination.workers.beat.SharedScheduler")
DATABASE = ("beat", "--scheduler=django_celery_beat.schedulers.DatabaseScheduler")
EMBEDDED = ("worker", "--beat", "--pool=solo", "--queues=embedded", "--without-mingle")
ALARM_S = 120


@contextmanager
def beat(app, entries="nightly", command=("beat",), *, every_s=2):
    """Run a beat during the block. Yield its process and its record, once it has reported."""
    folder = Path(mkdtemp(dir=".")).resolve()
    variables = [f"BEAT_APP={app}", f"BEAT_ENTRIES={entries}", f"BEAT_EVERY_S={every_s}"]
    celery = [sys.executable, "-m", "celery", "--app=tests.support.drills.beat_app"]
    arguments = ["env", "--chdir=..", *variables, *celery, *command, f"--schedule={folder}/state"]
    with in_background(arguments, folder) as running:

        def record():
            pids = {str(each.pid) for each in (running.process, *running.descendants())}
            return [each for each in read_beats() if each.process.rpartition(":")[2] in pids]

        try:
            yield running, until(record, f"the beat {app} reports", within_s=90)[0]
        finally:
            if running.process.poll() is None:
                os.killpg(running.process.pid, signal.SIGKILL)


def killed_beside_another():
    with beat("two", "invoices"), beat("two", "reminders") as (_, record):
        pass_time(10)
        os.kill(int(record.process.rpartition(":")[2]), signal.SIGKILL)
        says = [f"beat has stopped on {record.process}", "not sent: reminders."]
        problem = alarm(CAUSE, record.id, says=says, within_s=ALARM_S)
        follow(problem.command, "--dismiss", record.id, "--reason", "It is gone for good.")
        ends(CAUSE, record.id)


def embedded_and_shut_down():
    with beat("embedded", command=EMBEDDED) as (worker, record):
        worker.stop()
    alarm(CAUSE, record.id, says=["Start the beat again"], within_s=ALARM_S)
    with beat("embedded", command=EMBEDDED):
        ends(CAUSE, record.id)


def frozen_with_database_scheduler():
    with beat("database", command=DATABASE) as (running, record):
        with frozen_process(running.process.pid):
            alarm(CAUSE, record.id, says=["django_celery_beat schedules"], within_s=ALARM_S)
        ends(CAUSE, record.id)


def stuck_in_a_tick():
    with beat("stuck") as (_, record):
        with switched_on("stuck"):
            alarm(CAUSE, record.id, says=["its scheduler is stuck"], within_s=ALARM_S)
        ends(CAUSE, record.id)


def entry_failing():
    with beat("failing") as (_, record):
        with switched_on("argument"):
            says = ["cannot send", "LookupError", "nightly"]
            alarm("celery_beat_failing", record.id, says=says, within_s=ALARM_S)
        ends("celery_beat_failing", record.id)


def redeployed_and_asleep():
    """Expect no alarm for a restart with other entries, nor for five minutes between two ticks."""
    with beat("deployed", "before") as (running, _):
        running.stop()
    with beat("deployed", "after", every_s=3600):
        pass_time(ALARM_S - 10)


def one_of_two_shared():
    """Expect no alarm."""
    with beat("shared", command=SHARED):
        with beat("shared", command=SHARED):
            pass
        pass_time(ALARM_S - 10)
