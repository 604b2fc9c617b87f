"""The private servers leave no process behind on a system without prctl and /proc."""

import os
import sys

from tests.support.app.like_macos import LIKE_MACOS
from tests.support.process_trees import assert_all_exit
from tests.support.supervisor.projects import in_background

#: Like `config.up`, with a program that does not stop its child.
UP = """
import os, signal, sys
from config.servers import Servers, background
from config.servers.processes import exit_with

PROGRAM = f'''
import subprocess
child = subprocess.Popen(["sleep", "600"], start_new_session={sys.argv[1]})
print("program is ready", flush=True)
child.wait()
'''
os.environ.pop("REDIS_URL", None)
exit_with(os.getppid())
with Servers("redis") as servers:
    assert background._is_supervisor(servers._supervisor.pid)
    assert not background._is_supervisor(os.getpid())
    servers.run("program", [sys.executable, "-c", PROGRAM])
    signal.pause()
"""


def make_up(folder, *, child_has_own_session):
    make = ["/bin/sh", "-c", '"$@"; exit', "make"]
    command = [*make, sys.executable, "-c", UP, str(child_has_own_session)]
    return in_background(command, folder, os.environ | LIKE_MACOS)


def test_killing_make_stops_descendants_in_any_session(tmp_path):
    with make_up(tmp_path, child_has_own_session=True) as make:
        make.wait_for("program is ready")
        processes = make.descendants()

    assert_all_exit(processes)


def test_killing_the_supervisor_stops_programs_and_their_children(tmp_path):
    with make_up(tmp_path, child_has_own_session=False) as make:
        make.wait_for("program is ready")
        (up,) = make.children()
        (supervisor,) = up.children()
        processes = supervisor.children(recursive=True)

        supervisor.kill()

        assert_all_exit(processes)
