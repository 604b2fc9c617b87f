"""Samples the memory and disk space of a running system, and finds what keeps growing."""

import psutil

from bench.system import readings

MIB = 2**20
DATABASES = ("default", "bank_a", "bank_b")
# A table's peak depends on when autovacuum happens to run.
RISE_MAX = {"table": 0.2, "memory": 0.04}
SLACK_BYTES = MIB


def sample(pids):
    """Return the bytes of each table, of Redis's memory, and of each process in `pids`."""
    tables = {
        f"table {using}.{table}": size
        for using in DATABASES
        for table, size in readings.table_bytes(using).items()
    }
    return {
        "table total": sum(tables.values()),
        "memory of Redis": readings.redis_bytes(),
        **{
            f"memory of {name}": psutil.Process(pid).memory_info().rss for name, pid in pids.items()
        },
        **tables,
    }


def peaks(samples):
    """Return each figure's peak in each third of the run. Pruning makes the figures oscillate."""
    third = len(samples) // 3
    parts = samples[:third], samples[third:-third], samples[-third:]
    return {name: [max(each[name] for each in part) for part in parts] for name in samples[0]}


def still_growing(samples):
    """Return the peaks of the figures that rose from the second third of the run to the last."""
    return {
        name: (first, middle, last)
        for name, (first, middle, last) in peaks(samples).items()
        if last - middle > RISE_MAX[name.split()[0]] * middle + SLACK_BYTES
    }


def describe(samples):
    """Return a table of the peaks that exceed 1 MiB."""
    return "\n".join(
        f"{name:<44}" + "".join(f"{peak / MIB:>9.1f}" for peak in each)
        for name, each in peaks(samples).items()
        if max(each) > MIB
    )
