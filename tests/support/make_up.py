"""Run `make up` for the duration of a test."""

import os
import subprocess
import urllib.request
from collections.abc import Iterator, Sequence
from pathlib import Path

import psutil
import pytest

from config.command_line import DEPLOYMENT_VARIABLES
from config.servers.ports import free_port
from tests.support.process_trees import arguments_of

ROOT = Path(__file__).resolve().parents[2]


def unconfigured_environment() -> dict[str, str]:
    ours = {*DEPLOYMENT_VARIABLES, "DEMO", "HTTPS", "STATIC_MANIFEST"}
    return {name: value for name, value in os.environ.items() if name not in ours}


class Up:
    """A running demo that has printed its address."""

    def __init__(self, command: Sequence[str] = ("make", "up"), folder: Path = ROOT) -> None:
        self.port = free_port()
        self.make = subprocess.Popen(
            command,
            cwd=folder,
            env=unconfigured_environment()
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
