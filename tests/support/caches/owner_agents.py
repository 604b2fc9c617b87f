"""Forked processes that compete for keys and log their calls to files that outlive them."""

import json
import os
import random
import signal
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from math import inf
from pathlib import Path
from typing import Any

from coordination import failpoints
from coordination.caches.backends.write_migrate import WriteMigrateCache
from coordination.caches.stores.redis.write_migrate import store
from coordination.exceptions import CoordinationError
from tests.support.linearizability.checker import RecordedCall
from tests.support.runtime.forked_child import fork
from tests.support.waiting import pass_time, until


class ValueModel:
    """The sequential model of one cache key, for the linearizability checker.

    Calls are ``write 7`` and ``read``. A read returns the value, or "" before the first write.
    """

    def initial(self) -> str:
        """Return the state before the first write."""
        return ""

    def apply(self, state: str, call: RecordedCall) -> str | None:
        """Return the value after `call`, or None if a read could not have returned its answer."""
        if call.what == "read":
            return state if call.answer == state else None
        return call.what.removeprefix("write ")


@dataclass(frozen=True, slots=True)
class MigratingCacheSettings:
    """The settings of a cache that several processes share."""

    location: str
    prefix: str

    def open(self) -> WriteMigrateCache:
        """Open the cache as a new node that can own keys."""
        options = {"OWNER_LEASE": 0.6, "L1": {"MAX_ENTRIES": 1000 + os.getpid()}}
        cache = WriteMigrateCache(self.location, {"KEY_PREFIX": self.prefix, "OPTIONS": options})
        cache.get("nothing")
        cache.set("something", 1)
        until(lambda: cache.tiers.ownership.until > 0, "it can own keys")
        return cache


@dataclass(slots=True)
class OwnerAgent:
    """A child process and its log file."""

    pid: int
    log: Path

    def records(self) -> list[list[Any]]:
        """Return the logged lines, without one that was cut off by a kill."""
        lines = self.log.read_text().split("\n")[:-1] if self.log.exists() else []
        return [json.loads(line) for line in lines]

    def is_stopped(self) -> bool:
        stat = Path(f"/proc/{self.pid}/stat").read_text()
        return stat.rpartition(")")[2].split()[0] == "T"

    def resume(self) -> None:
        os.kill(self.pid, signal.SIGCONT)

    def wait(self) -> int:
        """Wait and return the exit code, or the negated signal number."""
        return os.waitstatus_to_exitcode(os.waitpid(self.pid, 0)[1])


class CallLog:
    """Appends JSON lines to a child's log."""

    def __init__(self, log: Path) -> None:
        self._file = log.open("a", buffering=1)

    def __call__(self, *words: object) -> None:
        self._file.write(json.dumps(words) + "\n")


def start(log: Path, work: Callable[[CallLog], None]) -> OwnerAgent:
    """Fork a child that runs `work`, with failpoints armed by files in the folder of `log`."""

    def child() -> bool:
        failpoints._directory = str(log.parent)
        work(CallLog(log))
        return True

    return OwnerAgent(fork(child), log)


def arm_signal(log: Path, point: str, number: signal.Signals) -> None:
    """Send a signal to the first process that reaches a failpoint."""
    claimed = log.parent / f"{point}.order"
    claimed.write_text(json.dumps({"action": "kill", "signal": int(number)}))
    claimed.rename(log.parent / f"{point}.arm")


def contention_work(
    cache: MigratingCacheSettings, keys: Sequence[str], *, seconds: float, until_exists: Path
) -> Callable[[CallLog], None]:
    """Return a child's workload that writes, reads and migrates keys from two threads."""

    def work(record: CallLog) -> None:
        store.FREE_TRANSFERS = 1_000_000  # disable the cooldown, or these keys would be unowned
        opened = cache.open()
        until = time.monotonic() + seconds

        def goes_on():
            return time.monotonic() < until or not until_exists.exists()

        threads = [
            threading.Thread(target=_contend, args=(opened, keys, goes_on, record, number))
            for number in range(2)
        ]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()

    return work


def _contend(
    cache: WriteMigrateCache, keys: Sequence[str], goes_on: Callable, record: CallLog, thread: int
) -> None:
    process = f"{os.getpid()}.{thread}"
    rng, number = random.Random(process), 0
    while goes_on():
        pass_time(0.002)
        number += 1
        key, chosen = rng.choice(keys), rng.random()
        if chosen < 0.05:
            with suppress(CoordinationError):  # that node has just exited
                cache.migrate(key, rng.choice(cache.nodes()))
        elif chosen < 0.1:
            _log_call(record, process, key, "write ", partial(cache.delete, key))
        elif chosen < 0.4:
            value = f"{process}.{number}"
            _log_call(record, process, key, f"write {value}", partial(cache.set, key, value))
        else:
            with cache.reading("linearizable"):
                _log_call(record, process, key, "read", partial(cache.get, key, ""))


def _log_call(
    record: CallLog, process: str, key: str, what: str, call: Callable[[], object]
) -> None:
    """Log a call before and after it runs, because an unfinished call may still have been
    applied.
    """
    began = time.monotonic()
    record(process, key, what, began)
    try:
        answer = call()
    except CoordinationError as error:
        if error.applied is None:
            return
        what = "nothing"
    record(process, key, what, began, time.monotonic(), answer if what == "read" else "ok")


def histories(agents: Sequence[OwnerAgent]) -> dict[str, list[RecordedCall]]:
    """Return each key's completed calls and the writes that may have been applied."""
    found: dict[str, list[RecordedCall]] = {}
    for agent in agents:
        begun: dict[tuple[str, str, float], RecordedCall] = {}
        for process, key, what, began, *end in agent.records():
            if end:
                del begun[process, key, began]
            if what != "nothing":
                ended, answer = end or (inf, "?")
                call = RecordedCall(
                    process=process, what=what, answer=answer, began=began, ended=ended
                )
                if end:
                    found.setdefault(key, []).append(call)
                else:
                    begun[process, key, began] = call
        for (_, key, _), call in begun.items():
            if call.what != "read":
                found.setdefault(key, []).append(call)
    return found
