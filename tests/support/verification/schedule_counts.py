"""How many schedules a simulation test runs: a seeded sample, or all of them in `make soak`."""

import os


def schedules(*, sample: int, soak: int) -> int:
    """Return `soak` if SIMULATE_SCHEDULES is set, as it is in `make soak`, or else `sample`."""
    return soak if "SIMULATE_SCHEDULES" in os.environ else sample
