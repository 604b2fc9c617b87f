"""Eight processes that contend for one lock. An agent loads this module and opens no client."""

import os
import secrets
from functools import partial
from pathlib import Path

from bench.harness.chunks import Case
from bench.harness.forked_processes import run_forked
from bench.locks.contender import Round, contend
from bench.locks.contention_stats import Contest, summarize
from bench.locks.groups import groups
from bench.locks.implementation import WAIT_S, LockImplementation

CONTENDERS = 8
CHUNK_S = 0.8


class ContendedLock:
    """Runs each chunk with new processes and a new lock."""

    chunk_s = CHUNK_S

    def __init__(self, implementation: LockImplementation) -> None:
        self.name = implementation.name
        self._implementation = implementation

    def run(self, seconds: float) -> Contest:
        round_ = Round(
            implementation=self._implementation,
            lock=f"bench:{secrets.token_hex(6)}",
            inside=Path(os.environ["BENCH_FOLDER"]) / secrets.token_hex(6),
            seconds=seconds,
        )
        works = [partial(contend, round_)] * CONTENDERS
        reports = run_forked(works, timeout_s=seconds + WAIT_S)
        return summarize(
            [each["records"] for each in reports],
            due=min(each["due"] for each in reports),
            seconds=seconds,
            cpu=sum(each["cpu"] for each in reports),
            met=sum(each["met"] for each in reports),
        )

    def repeat(self, operations: int) -> int:
        """Run one short chunk, regardless of `operations`."""
        return sum(self.run(CHUNK_S / 4).grants)


def cases() -> list[Case]:
    """Return a case for every implementation."""
    return [ContendedLock(each) for group in groups().values() for each in group]
