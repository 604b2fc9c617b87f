"""The supervisor restarts, drains and kills its children. The children here are shell scripts."""

import os
import signal
import sys

import pytest

from tests.support.process_trees import assert_all_exit
from tests.support.supervisor.projects import ROOT, in_background
from tests.support.waiting import until

PROGRAM = """
import sys
from coordination.workers.supervisor.output import LogRelay
from coordination.workers.supervisor.supervision import ProcessSupervisor, SupervisedProcess

drain_s, scripts = {drain_s}, {scripts}
children = [
    SupervisedProcess(name=name, command=["sh", "-c", script], stops_first=name == "first")
    for name, script in scripts.items()
]
logs = LogRelay(scripts, prefix=True)
clean = ProcessSupervisor(children, {{"PATH": "/usr/bin:/bin"}}, logs).run(drain_s=drain_s)
logs.close()
sys.exit(0 if clean else 1)
"""
IDLE = "echo ready; while :; do sleep 0.1; done"
STUBBORN = f"trap 'echo ignored' TERM; sleep 600 & {IDLE}"


@pytest.fixture
def supervise(tmp_path):
    def supervise(drain_s=600, **scripts):
        command = [sys.executable, "-c", PROGRAM.format(drain_s=drain_s, scripts=scripts)]
        return in_background(command, tmp_path, os.environ | {"PYTHONPATH": str(ROOT)})

    return supervise


def test_child_that_exits_is_restarted_with_growing_delays_and_its_lines_are_prefixed(supervise):
    with supervise(crash="echo out; printf unfinished >&2; exit 3", steady=IDLE) as running:
        running.wait_for("concord | crash exited with status 3; restarting it in 1 s")
        running.wait_for("steady  | ready\n")
        assert running.stop() == 0

    assert "restarting it in 0.5 s" in running.output
    assert running.output.count("crash   | out\n") >= 2
    assert "crash   | unfinished\n" in running.output
    assert running.output.count("started steady") == 1


def test_ctrl_c_drains_the_roles_that_take_new_work_before_the_others(supervise):
    first = f"trap 'sleep 0.5; echo drained; exit' TERM; {IDLE}"
    with supervise(first=first, last=f"trap 'echo drained; exit' TERM; {IDLE}") as running:
        running.wait_for("ready", count=2)
        os.killpg(running.process.pid, signal.SIGINT)
        assert running.process.wait(60) == 0

    assert running.output.index("first   | drained") < running.output.index("last    | drained")
    assert "restarting" not in running.output


def test_child_that_outlasts_the_drain_timeout_is_killed_with_its_descendants(supervise):
    with supervise(drain_s=0.5, first=STUBBORN) as running:
        running.wait_for("ready")
        family = running.descendants()
        assert running.stop() == 1

    assert "killed first" in running.output
    assert_all_exit(family)


def test_second_signal_kills_without_waiting(supervise):
    with supervise(first=STUBBORN) as running:
        running.wait_for("ready")

        def has_exited():
            running.process.terminate()
            return running.process.poll() is not None

        until(has_exited, "the supervisor exits")

    assert "killed first" in running.output


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("kill_guard", [False, True])
def test_kill_9_of_the_supervisor_leaves_no_descendant(supervise, kill_guard):
    with supervise(first=STUBBORN) as running:
        running.wait_for("ready")
        if kill_guard:
            guard, child = sorted(running.children(), key=lambda each: each.name() == "sh")
            guard.kill()
            until(
                lambda: any(
                    os.getpgid(each.pid) == guard.pid
                    for each in set(running.children()) - {guard, child}
                ),
                "a new guard has joined the group",
                retry_on=ProcessLookupError,
            )
        family = running.descendants()
        running.process.kill()

        assert_all_exit(family)
