"""The client: a process that runs a mix of operations on one store, and prints their durations."""

import argparse
import json
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import count, cycle, islice

import django

NAMES = 200
QUEUES = 8
BODY = "x" * 100
MIX = {"lock": 10, "counter": 10, "message": 4, "transaction": 1}
"""How many operations of each kind make up one round."""
ERROR_PAUSE_S = 0.2

Operation = Callable[[int], None]


def operations(store: str) -> dict[str, Operation]:
    """Return each kind of operation. Its argument, a running number, selects the name."""
    from bench.rows import row_ids
    from bench.transactions.concord import Concord
    from coordination import counter, lock, queue

    commit = Concord(("bench.inline.a", "bench.inline.b"), row_ids())

    def lock_cycle(number: int) -> None:
        with lock(f"load:{number % NAMES}", using=store):
            pass

    def add(number: int) -> None:
        counter(f"load:{number % NAMES}", using=store).add()

    def message(number: int) -> None:
        source = queue(f"load-{number % QUEUES}", using=store)
        source.publish(BODY)
        # Two, so that a message that an error left behind does not stay forever.
        source.ack(source.reserve(2))

    return {
        "lock": lock_cycle,
        "counter": add,
        "message": message,
        "transaction": lambda _: commit(),
    }


def schedule(kinds: list[str]) -> Iterator[tuple[str, int]]:
    """Yield the kind of each operation in the proportions of `MIX`, and its running number."""
    numbers = {kind: count() for kind in kinds}
    for kind in cycle([each for each in kinds for _ in range(MIX[each])]):
        yield kind, next(numbers[kind])


def measure(store: str, kinds: list[str], *, seconds: float, limit: int | None) -> None:
    """Run at full speed for `seconds` or `limit` operations, and print the result as JSON."""
    run = operations(store)
    for kind in kinds:
        run[kind](0)  # Opens the connections and loads the scripts.
    durations: dict[str, list[float]] = {kind: [] for kind in kinds}
    cpu_s, started = time.process_time(), time.perf_counter()
    now = started
    for kind, number in islice(schedule(kinds), limit):
        before = now
        run[kind](number)
        now = time.perf_counter()
        durations[kind].append(now - before)
        if now - started > seconds:
            break
    cpu_s = time.process_time() - cpu_s
    print(json.dumps({"seconds": now - started, "cpu_s": cpu_s, "durations": durations}))


def run_paced(store: str, kinds: list[str], *, rate: float) -> None:
    """Run at most `rate` operations a second until the process is stopped, despite outages."""
    from coordination.exceptions import CoordinationError

    run = operations(store)
    for kind, number in schedule(kinds):
        due = time.monotonic() + ERROR_PAUSE_S
        with suppress(CoordinationError):
            started = time.monotonic()
            run[kind](number)
            due = started + 1 / rate
        time.sleep(max(0.0, due - time.monotonic()))


def main() -> None:
    """Run the load that the command line describes."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("store")
    parser.add_argument("kinds", nargs="+", choices=list(MIX))
    parser.add_argument("--seconds", type=float, default=60)
    parser.add_argument("--limit", type=int, help="stop after this many operations")
    parser.add_argument("--rate", type=float, help="run until stopped, at this rate")
    arguments = parser.parse_args()
    django.setup()
    if arguments.rate:
        run_paced(arguments.store, arguments.kinds, rate=arguments.rate)
    else:
        measure(arguments.store, arguments.kinds, seconds=arguments.seconds, limit=arguments.limit)


if __name__ == "__main__":
    main()
