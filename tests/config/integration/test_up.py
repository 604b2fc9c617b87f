"""`make up` starts everything, and leaves no process behind."""

import json
import os
import signal
import socket
import subprocess

import psutil
import pytest

from config.servers.ports import free_port
from tests.support.make_up import ROOT, Up
from tests.support.process_trees import arguments_of, for_each_existing
from tests.support.waiting import until

PARTS = {
    "config.asgi:application",
    "--queues=bank.prepare",
    "--queues=bank.call,celery,loyalty",
    "observe",
    "sweep",
    "bank.reminders",
    "demo",
}


def assert_gone(processes: list[psutil.Process]) -> None:
    _, alive = psutil.wait_procs(processes, timeout=30)
    assert not alive


def interrupt_if_in_foreground(process: psutil.Process) -> None:
    """Signal the process if a terminal's Ctrl-C would reach it."""
    if os.getpgid(process.pid) == os.getpgid(0):
        process.send_signal(signal.SIGINT)


@pytest.mark.timeout(240)
def test_up_announces_itself_when_ready_and_killing_make_leaves_no_process(up: Up) -> None:
    said = "".join(up.lines)
    assert f"http://127.0.0.1:{up.port}/" in said
    assert "login demo, password seen-by-the-test" in said
    status, body = up.get("/readyz")
    assert (status, json.loads(body)) == (200, {"ready": True, "problems": {}})
    until(lambda: up.arguments() >= PARTS, "every part runs", within_s=90)
    family = up.family()
    up.make.send_signal(signal.SIGKILL)
    assert_gone(family)


@pytest.mark.timeout(240)
def test_a_part_that_dies_is_started_again_and_ctrl_c_leaves_no_process(up: Up) -> None:
    until(lambda: "sweep" in up.arguments(), "the sweeper runs", within_s=90)
    next(process for process in up.family() if "sweep" in arguments_of(process)).kill()
    for line in up.make.stdout:
        if "sweep was killed by signal 9; restarting it" in line:
            break
    family = up.family()
    up.make.send_signal(signal.SIGINT)
    for_each_existing(family, interrupt_if_in_foreground)
    assert_gone(family)


def test_a_port_that_is_taken_is_an_error_that_names_it() -> None:
    port = free_port()
    environment = dict(os.environ) | {"PORT": str(port)}
    with socket.create_server(("127.0.0.1", port)):
        done = subprocess.run(
            ["make", "up"], cwd=ROOT, env=environment, capture_output=True, text=True, check=False
        )
    assert done.returncode != 0
    assert f"port {port} cannot be used" in done.stdout
