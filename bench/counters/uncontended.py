"""Uncontended counting in one process. An agent loads this module."""

import secrets
from dataclasses import replace

from bench.counters.groups import groups
from bench.counters.implementation import CounterImplementation
from bench.harness.chunks import Case, Chunk
from bench.harness.threaded_case import ThreadedCase


class UncontendedCounter:
    """Adds to one counter from one thread, and checks its value after each chunk."""

    def __init__(self, implementation: CounterImplementation) -> None:
        self.name = implementation.name
        self.chunk_s = implementation.chunk_s
        self._implementation = implementation
        self._counter = f"bench:{secrets.token_hex(6)}"
        self._added = 0
        self._crew: ThreadedCase | None = None

    def run(self, seconds: float) -> Chunk:
        chunk = replace(self._ready().run(seconds), each=self._implementation.each)
        return replace(chunk, violations=self._error(chunk.operations))

    def repeat(self, operations: int) -> int:
        done = self._ready().repeat(operations) * self._implementation.each
        self._error(done)
        return done

    def _ready(self) -> ThreadedCase:
        if self._crew is None:
            operation = self._implementation.make(self._counter)
            self._crew = ThreadedCase(self.name, lambda *_: operation, chunk_s=self.chunk_s)
        return self._crew

    def _error(self, added: int) -> int:
        """Return the counter's error since the previous check."""
        expected, self._added = self._added + added, self._implementation.value(self._counter)
        return abs(self._added - expected)


def cases(group: str) -> list[Case]:
    """Return the cases of one group of implementations."""
    return [UncontendedCounter(implementation) for implementation in groups()[group]]
