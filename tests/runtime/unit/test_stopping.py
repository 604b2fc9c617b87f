"""A signal stops a process, whenever it arrives and whichever thread receives it."""

import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.waiting import until

ROOT = Path(__file__).resolve().parents[3]

WAITING = """
import threading
from coordination.runtime.shutdown import stop_on_signal, wait_for_stop
with stop_on_signal() as stopped:
    for _ in range(8):
        threading.Thread(target=stopped.wait).start()
    print("waits", flush=True)
    wait_for_stop(stopped)
"""

SIGNALLED_WHILE_POLLING = """
import signal, threading
from coordination.runtime.shutdown import stop_on_signal
main = threading.get_ident()
for _ in range(100):
    with stop_on_signal() as stopped:
        threading.Timer(0.001, signal.pthread_kill, (main, signal.SIGTERM)).start()
        while not stopped.wait(0):
            pass
"""

FORKED_CHILD = """
import multiprocessing, threading
from coordination.runtime.shutdown import stop_on_signal
here, there = multiprocessing.Pipe()
def work():
    there.send_bytes(b"begun")
    threading.Event().wait()
with stop_on_signal():
    child = multiprocessing.get_context("fork").Process(target=work)
    child.start()
    here.recv_bytes()  # Python forgets a signal that comes while it forks
    child.terminate()
    child.join(10)
    ended = child.exitcode
    child.kill()
    raise SystemExit(ended != -15)
"""


@pytest.mark.cases(quick=0)
def test_signal_sent_while_suspended_is_handled() -> None:
    """All threads resume together, and the kernel may deliver the signal to any of them."""
    for _ in range(5):
        process = subprocess.Popen(
            [sys.executable, "-c", WAITING], cwd=ROOT, stdout=subprocess.PIPE, text=True
        )
        try:
            assert process.stdout is not None
            assert process.stdout.readline() == "waits\n"
            process.send_signal(signal.SIGSTOP)
            stat = Path(f"/proc/{process.pid}/stat")
            until(lambda stat=stat: stat.read_text().rpartition(")")[2].split()[0] == "T")
            process.send_signal(signal.SIGTERM)
            process.send_signal(signal.SIGCONT)
            assert process.wait(10) == 0
        finally:
            process.kill()
            process.communicate()


@pytest.mark.parametrize(("before", "status"), [("SIG_DFL", 0), ("SIG_IGN", 3)])
def test_sighup_stops_the_process_unless_ignored(before: str, status: int) -> None:
    code = f"""
import os, signal, sys
from coordination.runtime.shutdown import stop_on_signal
signal.signal(signal.SIGHUP, signal.{before})
with stop_on_signal() as stopped:
    os.kill(os.getpid(), signal.SIGHUP)
    sys.exit(0 if stopped.wait(0.5) else 3)
"""
    command = [sys.executable, "-c", code]
    assert subprocess.run(command, cwd=ROOT, check=False, timeout=30).returncode == status


@pytest.mark.cases(quick=0)
def test_signal_during_a_poll_does_not_deadlock() -> None:
    command = [sys.executable, "-c", SIGNALLED_WHILE_POLLING]
    assert subprocess.run(command, cwd=ROOT, check=False, timeout=30).returncode == 0


def test_a_signal_ends_a_child_that_was_forked_meanwhile() -> None:
    command = [sys.executable, "-c", FORKED_CHILD]
    assert subprocess.run(command, cwd=ROOT, check=False, timeout=30).returncode == 0
