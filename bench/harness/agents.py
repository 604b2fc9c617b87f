"""Runs cases in separate processes, so that one library's background threads disturb no other.

An agent is `python -m bench.harness.agent_process <parent> <module> …`. It builds the cases from
that module's `cases(…)` and runs them as requested by JSON lines on its standard input.
"""

import json
import os
import subprocess
import sys
from collections.abc import Mapping
from types import TracebackType
from typing import Any, Self

from bench.harness.chunks import CaseFailed, Chunk


class Agent:
    """A child process that runs cases until the `with` block exits."""

    def __init__(
        self,
        module: str,
        *arguments: str,
        chunk: type[Chunk] = Chunk,
        environment: Mapping[str, str] | None = None,
    ) -> None:
        """Start the process. Its cases return instances of `chunk`."""
        self.chunk = chunk
        self._process = subprocess.Popen(
            [
                sys.executable,
                "-m",
                "bench.harness.agent_process",
                str(os.getpid()),
                module,
                *arguments,
            ],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            env={**os.environ, **(environment or {})},
        )

    @property
    def pid(self) -> int:
        return self._process.pid

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._process.terminate()
        self._process.wait()
        for pipe in (self._process.stdin, self._process.stdout):
            if pipe is not None:
                pipe.close()

    def cases(self) -> list[AgentCase]:
        """Return the agent's cases. Raises CaseFailed if it cannot build them."""
        return [AgentCase(self, name, chunk_s) for name, chunk_s in self.request("cases")]

    def request(self, action: str, **arguments: Any) -> Any:
        """Send a request and wait for the response."""
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        try:
            self._process.stdin.write(json.dumps({"action": action, **arguments}) + "\n")
            self._process.stdin.flush()
        except BrokenPipeError:
            raise CaseFailed("the agent's process has exited") from None
        line = self._process.stdout.readline()
        if not line:
            raise CaseFailed("the agent's process has exited")
        response = json.loads(line)
        if "error" in response:
            raise CaseFailed(response["error"])
        return response["value"]


class AgentCase:
    """A proxy for a case that runs in an agent."""

    def __init__(self, agent: Agent, name: str, chunk_s: float) -> None:
        self.name = name
        self.chunk_s = chunk_s
        self._agent = agent

    def run(self, seconds: float) -> Chunk:
        value = self._agent.request("run", case=self.name, seconds=seconds)
        fields: dict[str, Any] = {
            field: tuple(each) if isinstance(each, list) else each for field, each in value.items()
        }
        return self._agent.chunk(**fields)

    def repeat(self, operations: int) -> int:
        done: int = self._agent.request("repeat", case=self.name, operations=operations)
        return done
