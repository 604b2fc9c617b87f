"""Run `make up` for the duration of a test."""

import os
import subprocess
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest

from config.servers.ports import free_port
from config.servers.server_types import VARIABLES

ROOT = Path(__file__).resolve().parents[2]


def arguments_of(process: psutil.Process) -> list[str]:
    try:
        return process.cmdline()
    except psutil.NoSuchProcess:
        return []


class Up:
    """A running `make up` that has printed its address."""

    def __init__(self) -> None:
        ours = {*VARIABLES.values(), "BANK_A_URL", "BANK_B_URL", "STATIC_MANIFEST", "SECRET_KEY"}
        self.port = free_port()
        self.make = subprocess.Popen(
            ["make", "up"],
            cwd=ROOT,
            env={k: v for k, v in os.environ.items() if k not in ours}
            | {"PORT": str(self.port), "DEMO_PASSWORD": "seen-by-the-test"},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )
        self.lines: list[str] = []
        for line in self.make.stdout:
            self.lines.append(line)
            if "Ctrl-C" in line:
                return
        pytest.fail("".join(self.lines))

    def family(self) -> list[psutil.Process]:
        return psutil.Process(self.make.pid).children(recursive=True)

    def arguments(self) -> set[str]:
        return {argument for process in self.family() for argument in arguments_of(process)}

    def get(self, path: str) -> tuple[int, bytes]:
        with urllib.request.urlopen(f"http://127.0.0.1:{self.port}{path}", timeout=10) as answer:
            return answer.status, answer.read()


@pytest.fixture
def up() -> Iterator[Up]:
    up = Up()
    yield up
    if up.make.poll() is None:
        up.make.terminate()
    up.make.communicate(timeout=60)
