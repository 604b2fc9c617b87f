"""Subprocesses for the bank's tests."""

import os
import signal
import subprocess
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import IO

from tests.support.stack import WITHOUT_CHECKS

QUEUES = "bank.prepare,bank.finish,bank.decide,bank.call,celery,loyalty"


@contextmanager
def running(
    environment: Mapping[str, str], *arguments: str, output: IO[str] | int = subprocess.PIPE
) -> Iterator[subprocess.Popen[str]]:
    """Run Python in its own process group, and kill it at the end of the block."""
    process = subprocess.Popen(
        [sys.executable, *arguments],
        env={**environment, "PYTHONUNBUFFERED": "1"},
        stdout=output,
        stderr=subprocess.STDOUT,
        text=True,
        start_new_session=True,
    )
    try:
        yield process
    finally:
        if process.poll() is None:
            os.killpg(process.pid, signal.SIGKILL)
        process.communicate()


@contextmanager
def bank_worker(environment: Mapping[str, str], log: Path) -> Iterator[None]:
    """A Celery worker that serves every queue of the bank; its output goes to a file."""
    worker = ("-m", "celery", "-A", "config", "worker", "-P", "threads", "-c", "4", "-Q", QUEUES)
    # An unread pipe would block the worker once it is full.
    with log.open("w") as output, running(WITHOUT_CHECKS | environment, *worker, output=output):
        yield
