"""The load: a process that changes counters at a fixed rate until it is stopped."""

import time
from itertools import count

import django

EVENTS_PER_SECOND = 1_000
COUNTERS = 500
"""The importer merges a counter's consecutive changes into one event, so the load takes turns."""
BURST = 5


def generate_load() -> None:
    """Add to the counters in turn. After a delay, catch up with the schedule."""
    django.setup()
    from coordination import counter

    counters = [counter(f"load:{number:03}") for number in range(COUNTERS)]
    counters[0].add(1)
    started = time.monotonic()
    for done in count(1):
        counters[done % COUNTERS].add(1)
        if done % BURST == 0:
            time.sleep(max(0.0, started + done / EVENTS_PER_SECOND - time.monotonic()))
