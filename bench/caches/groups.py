"""Lists the implementations that the cache benchmarks compare."""

from collections.abc import Mapping

from bench.caches.implementation import CacheImplementation


def groups() -> Mapping[str, list[CacheImplementation]]:
    """Return the implementations grouped by process. One with busy background threads runs alone.

    Close comparisons share a process, because a process that was idle starts slowly. The thread of
    Concord's cache sleeps while other cases run.
    """
    # Imported late, because the implementations need Django to be set up.
    from bench.caches import concord, peers, request_reads

    return {
        "read": [*peers.READS_HERE, *peers.READS],
        "read cashews": [peers.READ_CASHEWS],
        "read concord": [concord.READ],
        "request 1": request_reads.implementations(reads=1),
        "request 20": request_reads.implementations(reads=20),
        "write": [*peers.WRITES, concord.WRITE, concord.WRITE_WITHOUT_COPIES],
        "write cashews": [peers.WRITE_CASHEWS],
    }
