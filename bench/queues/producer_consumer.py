"""One producer process and one consumer process per queue. An agent loads this module.

Every body starts with its sequence number, which shows when and how often it was consumed.
"""

import multiprocessing
import secrets
import time
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from importlib import import_module
from typing import Any, Literal

from bench.harness.chunks import Case, CaseFailed, Chunk
from bench.harness.forked_processes import Ready, run_forked
from bench.queues.groups import groups
from bench.queues.implementation import QueueImplementation

Mode = Literal["both", "publishing", "latency"]
"""Publish and consume at full speed; only publish; or publish one message every 10 ms."""

BODY_BYTES = 1024
DIGITS = 9
RATE_PER_S = 100
CHUNK_S = {"both": 0.4, "publishing": 0.4, "latency": 0.6}
IDLE_TIMEOUT_S = 3
"""After this long without a message, the remaining ones count as lost."""
TIMEOUT_S = 60
UNKNOWN = -1
_PRELOADED = ("aio_pika", "celery.worker", "dramatiq", "kombu", "pika", "procrastinate")


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueChunk(Chunk):
    """One chunk. `latencies` run from the publish call until the message is received."""

    messages: int
    lost: int
    twice: int
    left: int
    """The number of messages still unacked at the end."""

    @property
    def operations(self) -> int:
        return self.messages


class ConsumerProgress:
    """Records a consumer's progress; see `bench.queues.implementation.Progress`."""

    def __init__(self, ready: Ready, published: Any, *, wait: bool) -> None:
        self._ready, self._published, self._wait = ready, published, wait
        self.numbers: list[int] = []
        self.received_at: list[float] = []
        self.last = time.monotonic()
        self.started_cpu = 0.0
        self.ended_cpu = 0.0

    def ready(self) -> None:
        self._ready()
        while self._wait and self._published.value == UNKNOWN:
            time.sleep(0.01)
        self.last = time.monotonic()
        self.started_cpu = time.process_time()

    def received(self, bodies: Sequence[str]) -> None:
        now = time.monotonic()
        self.numbers += [int(body[:DIGITS]) for body in bodies]
        self.received_at += [now] * len(bodies)
        self.acked()

    def acked(self) -> None:
        self.last = time.monotonic()
        self.ended_cpu = time.process_time()

    @property
    def complete(self) -> bool:
        due: int = self._published.value
        if due == UNKNOWN:
            return False
        return len(self.numbers) >= due or time.monotonic() > self.last + IDLE_TIMEOUT_S


class ProducerConsumer:
    """Runs each chunk with new processes and a new queue."""

    def __init__(self, implementation: QueueImplementation, mode: Mode) -> None:
        self.name = implementation.name
        self.chunk_s = CHUNK_S[mode]
        self._implementation = implementation
        self._mode: Mode = mode

    def run(self, seconds: float) -> QueueChunk:
        implementation, name = self._implementation, f"bench-{secrets.token_hex(6)}"
        self._in_subprocess(implementation.make, name)
        published = multiprocessing.get_context("fork").Value("q", UNKNOWN)
        produced, consumed = run_forked(
            [
                partial(_produce, implementation, name, self._mode, seconds, published),
                partial(_consume, implementation, name, self._mode, published),
            ],
            timeout_s=seconds + TIMEOUT_S,
        )
        left = self._in_subprocess(implementation.left, name)
        return summarize(produced, consumed, mode=self._mode, left=left)

    def repeat(self, operations: int) -> int:
        """Run one short chunk, regardless of `operations`."""
        chunk = self.run(self.chunk_s / 4)
        if chunk.violations:
            raise CaseFailed(f"{chunk.lost} lost, {chunk.twice} twice, {chunk.left} left")
        return chunk.messages

    def _in_subprocess(self, work: Any, name: str) -> Any:
        (result,) = run_forked([lambda _: work(name)], timeout_s=TIMEOUT_S)
        return result


def summarize(
    produced: dict[str, Any], consumed: dict[str, Any], *, mode: Mode, left: int
) -> QueueChunk:
    """Combine the producer's and consumer's reports and the leftover count into a chunk."""
    sent_at, numbers = produced["sent_at"], consumed["numbers"]
    times = Counter(numbers)
    lost, twice = len(sent_at) - len(times), len(numbers) - len(times)
    alone, paced = mode == "publishing", mode == "latency"
    took = (
        received_at - sent_at[number]
        for number, received_at in zip(numbers, consumed["received_at"], strict=True)
    )
    return QueueChunk(
        latencies=tuple(took) if paced else (),
        elapsed=(produced["ended"] if alone else consumed["last"]) - produced["started"],
        cpu=produced["cpu"] + (0 if alone else consumed["cpu"]),
        violations=lost + twice + left,
        messages=len(sent_at),
        lost=lost,
        twice=twice,
        left=left,
    )


def cases(group: str, mode: Mode) -> list[Case]:
    """Return the cases of one group of implementations."""
    for module in _PRELOADED:
        try:
            import_module(module)
        except ImportError:
            continue  # The case that needs the module reports the error.
    group = groups().values() if mode == "latency" else [groups()[group]]
    return [
        ProducerConsumer(implementation, mode) for several in group for implementation in several
    ]


def _produce(
    implementation: QueueImplementation,
    name: str,
    mode: Mode,
    seconds: float,
    published: Any,
    ready: Ready,
) -> dict[str, Any]:
    publish = implementation.publisher(name)
    filling = "x" * (BODY_BYTES - DIGITS)
    sent_at: list[float] = []
    ready()
    cpu, started = time.process_time(), time.monotonic()
    due = started + seconds
    while (now := time.monotonic()) < due:
        if mode == "latency":
            now = _tick(started, len(sent_at))
        batch = 1 if mode == "latency" else implementation.batch
        first = len(sent_at)
        sent_at += [now] * batch
        publish([f"{number:0{DIGITS}}{filling}" for number in range(first, first + batch)])
    ended = time.monotonic()
    published.value = len(sent_at)
    cpu = time.process_time() - cpu
    return {"sent_at": sent_at, "started": started, "ended": ended, "cpu": cpu}


def _tick(started: float, number: int) -> float:
    """Sleep until the message is due, and return its due time."""
    at = started + number / RATE_PER_S
    time.sleep(max(0.0, at - time.monotonic()))
    return at


def _consume(
    implementation: QueueImplementation, name: str, mode: Mode, published: Any, ready: Ready
) -> dict[str, Any]:
    progress = ConsumerProgress(ready, published, wait=mode == "publishing")
    implementation.consume(name, progress)
    return {
        "numbers": progress.numbers,
        "received_at": progress.received_at,
        "last": progress.last,
        "cpu": progress.ended_cpu - progress.started_cpu,
    }
