"""A `concord` command as the first process of a PID namespace, as in a container."""

import shutil
import signal
import subprocess
import sys

import psutil
import pytest

from tests.support.environment import lacks
from tests.support.supervisor.projects import UserProject, in_background
from tests.support.waiting import until

UNSHARE = ["unshare", "--map-root-user", "--pid", "--fork", "--kill-child"]
ENDLESS_IMPORT = """
import os, signal
os.system("sleep 600 &")
print("loading", flush=True)
signal.pause()
"""


@pytest.fixture
def as_pid_1(tmp_path):
    if not shutil.which("unshare") or subprocess.call([*UNSHARE, "true"]):
        pytest.skip(lacks("this user may not create a PID namespace"))

    def start(subcommand, files=None):
        command = [*UNSHARE, sys.executable, "manage.py", "concord", subcommand]
        return in_background(command, tmp_path, UserProject(tmp_path, files=files).environment)

    return start


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(("name", "number"), [("run", signal.SIGTERM), ("sweep", signal.SIGUSR1)])
def test_orphans_are_reaped_and_a_signal_ends_a_command_that_is_loading(as_pid_1, name, number):
    with as_pid_1(name, {"orders/apps.py": ENDLESS_IMPORT}) as running:
        running.wait_for("loading")
        (init,) = running.children()
        orphan, *_ = until(
            lambda: [each for each in init.children() if each.name() == "sleep"],
            "there is an orphan",
            retry_on=psutil.NoSuchProcess,
        )
        orphan.kill()
        until(lambda: not orphan.is_running(), "the orphan is reaped")

        init.send_signal(number)

        assert running.process.wait(60) == 128 + number


def test_running_command_stops_cleanly(as_pid_1):
    with as_pid_1("run") as running:
        running.wait_for("started sweep")
        running.children()[0].terminate()

        assert running.process.wait(60) == 0

    assert "concord | stopped" in running.output
