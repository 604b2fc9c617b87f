"""`concord run` forks its roles from one loaded process, unless that would break the project."""

import re

import psutil
import pytest

from tests.support.process_trees import assert_all_exit
from tests.support.supervisor.projects import UserProject
from tests.support.waiting import until

SETTINGS = """
import atexit, subprocess, tempfile
CERTIFICATES = tempfile.TemporaryDirectory(dir=".", prefix="certificates")
atexit.register(subprocess.run, ["sh", "-c", "echo exit handler of $FIRST_VARIABLE"])
print("loading the settings")
"""
THREAD = """
import threading
threading.Thread(target=threading.Event().wait, name="exporter", daemon=True).start()
"""
CONNECTION = """
import socket
SERVER = socket.create_server(("127.0.0.1", 0))
CLIENT = socket.create_connection(SERVER.getsockname())
"""


def running_sweeper(running, count):
    running.wait_for("started sweep", count)
    process = psutil.Process(int(re.findall(r"started sweep \(pid (\d+)", running.output)[-1]))
    until(lambda: process.num_threads() > 2, "the sweeper's loops run")
    return process


def test_forked_role_is_a_process_of_its_own_and_dies_with_the_supervisor(tmp_path):
    project = UserProject(tmp_path, SETTINGS)
    project.environment = {"FIRST_VARIABLE": "orders"} | project.environment

    with project.run() as running:
        first = running_sweeper(running, 1)
        assert first.cmdline()[-3:] == ["concord", "--skip-checks", "sweep"]
        first.terminate()
        running.wait_for("sweep   | exit handler of orders\n")
        running.wait_for("sweep exited with status 0; restarting it")
        running_sweeper(running, 2).kill()
        running.wait_for("sweep was killed by signal 9; restarting it")
        running_sweeper(running, 3).suspend()
        assert list(tmp_path.glob("certificates*"))
        family = running.descendants()
        running.process.kill()
        assert_all_exit(family)

    assert running.output.count("loading the settings") == 1


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(
    ("settings", "reason"),
    [(THREAD, "started a thread (exporter)"), (CONNECTION, "left a connection open (to ('127")],
    ids=["thread", "connection"],
)
def test_roles_load_a_project_again_that_would_not_survive_a_fork(tmp_path, settings, reason):
    with UserProject(tmp_path, f"{settings}print('loading')").run() as running:
        running.wait_for("sweep   | loading")
        assert running.stop() == 0

    assert f"the roles do not share memory: loading the project {reason}" in running.output


def test_subcommand_imports_neither_the_others_nor_unused_clients(tmp_path):
    project = UserProject(tmp_path, "import atexit; atexit.register(lambda: print(*sys.modules))")

    modules = project.manage("concord", "run", "--dry-run").stdout.split()

    assert "coordination.management.subcommands.run" in modules
    assert not {"coordination.management.subcommands.observe", "redis", "kazoo"} & {*modules}
