"""Starts the client process and reads its result."""

import json
import subprocess
import sys
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from bench.harness.chunks import CaseFailed


@dataclass(frozen=True, slots=True, kw_only=True)
class ClientResult:
    """What one client did. `durations` has the seconds of each operation, by kind."""

    seconds: float
    cpu_s: float
    durations: dict[str, list[float]]

    @property
    def operations(self) -> int:
        return sum(map(len, self.durations.values()))


def run_client(
    arguments: Sequence[str], meanwhile: Callable[[], None] | None = None
) -> ClientResult:
    """Run `bench.system.load` to its end, and call `meanwhile` repeatedly until then."""
    command = [sys.executable, "-m", "bench.system.load", *arguments]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        output = None
        try:
            while output is None:
                try:
                    output, _ = process.communicate(timeout=0.25 if meanwhile else None)
                except subprocess.TimeoutExpired:
                    assert meanwhile is not None
                    meanwhile()
        finally:
            process.kill()
    if process.returncode:
        raise CaseFailed(f"the client exited with status {process.returncode}")
    return ClientResult(**json.loads(output))
