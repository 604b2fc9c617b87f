"""Samples the memory and disk space of a running system, and finds what keeps growing."""

from statistics import median

import psutil

from bench.system import readings
from tests.support.system import live_objects

MIB = 2**20
DATABASES = ("default", "bank_a", "bank_b")
RISE_MAX = {
    "table": 0.2,  # The size depends on how long a fault has delayed the pruning.
    "memory": 0.04,
    "objects": 0.04,
}
LEVEL = {
    "table": median,  # A table spikes briefly after a fault, and a sample may miss the spike.
    "memory": max,
    "objects": min,  # The minimum leaves out the work in progress.
}


def sample(pids, objects_folder):
    """Return the MiB of each table, of Redis and of each process in `pids`, and the thousands of
    Python objects in each of those processes.
    """
    tables = {
        f"table {using}.{table}": size / MIB
        for using in DATABASES
        for table, size in readings.table_bytes(using).items()
    }
    figures = {"table total": sum(tables.values()), "memory of Redis": readings.redis_bytes() / MIB}
    for name, pid in pids.items():
        figures[f"memory of {name}"] = psutil.Process(pid).memory_info().rss / MIB
        figures[f"objects in {name}"] = live_objects.read(objects_folder, pid) / 1000
    return figures | tables


def levels(samples):
    """Return each figure's level in each third of the run."""
    third = len(samples) // 3
    parts = samples[:third], samples[third:-third], samples[-third:]
    return {
        name: [LEVEL[name.split()[0]](each[name] for each in part) for part in parts]
        for name in samples[0]
    }


def still_growing(samples):
    """Return the levels of the figures that rose from the second third of the run to the last."""
    return {
        name: (first, middle, last)
        for name, (first, middle, last) in levels(samples).items()
        if last - middle > RISE_MAX[name.split()[0]] * middle + 1
    }


def describe(samples):
    """Return a table of the levels above 1."""
    return "\n".join(
        f"{name:<44}" + "".join(f"{level:>9.1f}" for level in each)
        for name, each in levels(samples).items()
        if max(each) > 1
    )
