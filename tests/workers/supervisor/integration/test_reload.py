"""`--reload` runs the new code after an edit, and outlasts code that is broken."""

import os
import signal
import sys

import pytest
from django.core.management import CommandError, call_command

from tests.support.process_trees import assert_all_exit
from tests.support.supervisor.projects import UserProject, in_background
from tests.support.waiting import until

SETTINGS = 'TASKS = {"default": {"BACKEND": "coordination.django_tasks.QueueBackend"}}'
JOBS = """
from pathlib import Path
from coordination import consumer
from coordination.django_tasks.framework import task

@consumer("jobs")
def handle(message):
    from helpers.names import NAME
    Path(NAME).touch()

@task
def job():
    handle(None)
"""
FILES = {
    "orders/consumers.py": JOBS,
    "orders/models.py": "",
    "helpers/__init__.py": "",
    "helpers/names.py": "NAME = 'old'",
}
SEND = """
from coordination import queue
from orders.consumers import job
queue("jobs").publish(1)
job.enqueue()
"""


@pytest.fixture
def project(tmp_path):
    project = UserProject(tmp_path, SETTINGS, FILES)
    project.copy_tables()
    return project


def watch(project, *arguments):
    command = [sys.executable, "manage.py", "concord", *arguments, "--reload"]
    return in_background(command, project.folder, project.environment)


def edit(project, name, text):
    """Replace a file in one step, so that the watcher sees one change."""
    draft = project.folder / "draft"
    draft.write_text(text)
    draft.replace(project.folder / name)


def run_job(project, expected):
    assert project.shell(SEND).returncode == 0
    until((project.folder / expected).exists)


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("command", ["run --only=tasks", "run-tasks", "consume jobs"])
def test_new_code_runs_after_an_edit_and_after_a_syntax_error(project, command):
    with watch(project, *command.split()) as watcher:
        run_job(project, "old")
        first = watcher.descendants()

        edit(project, "helpers/names.py", "NAME = 'edited'")
        watcher.wait_for("names.py changed, reloading")
        assert_all_exit(first)
        run_job(project, "edited")

        edit(project, "orders/models.py", "def broken(:")
        watcher.wait_for("Waiting for a change")
        assert "SyntaxError" in watcher.output
        (project.folder / "edited").unlink()
        edit(project, "orders/models.py", "")
        run_job(project, "edited")

        last = watcher.descendants()
        os.killpg(watcher.process.pid, signal.SIGINT)  # as Ctrl-C does
        assert watcher.process.wait(60) == 0
    assert_all_exit(last)
    assert watcher.output.count("reloading") == 3


def test_killed_watcher_leaves_no_worker(project):
    with watch(project, "run-tasks") as watcher:
        run_job(project, "old")
        descendants = watcher.descendants()

    assert descendants
    assert_all_exit(descendants)


def test_call_command_cannot_reload():
    with pytest.raises(CommandError, match="call_command"):
        call_command("concord", "run", "--reload")
