"""The outbox is compared with plain Celery by time and by CPU time."""

from bench.celery_outbox.tables import LABELS, OUTBOX, PLAIN, ratio_tables
from bench.harness.chunks import Chunk, Series


def cells(workload, chunks):
    """Return Concord's figure and the ratio, in the table of times and in that of CPU time."""
    series = {name: Series(name, [chunk]) for name, chunk in chunks.items()}
    found = []
    for table in ratio_tables({workload: series}, broker="redis"):
        (line,) = [line for line in table.as_text().splitlines() if LABELS[workload] in line]
        _, figure, _, ratio = line.strip("| ").split(" | ")
        found.append((figure, ratio))
    return found


def test_caller_has_its_median_latency_and_its_cpu_time_per_call():
    plain = Chunk(latencies=(0.001, 0.001, 0.1), elapsed=0.102, cpu=0.009)
    outbox = Chunk(latencies=(0.004, 0.004, 0.004), elapsed=0.012, cpu=0.018)

    found = cells("transaction", {PLAIN: plain, OUTBOX: outbox})

    assert found == [("4.0 ms", "0.25"), ("6.0 ms", "0.50")]


def test_worker_has_its_rate_and_its_cpu_time_per_task():
    plain = Chunk(latencies=(1.0,), each=100, elapsed=1.0, cpu=1.5)
    outbox = Chunk(latencies=(2.0,), each=100, elapsed=2.0, cpu=2.0)

    found = cells("once", {PLAIN: plain, OUTBOX: outbox})

    assert found == [("50 a second", "0.50"), ("20.0 ms", "0.75")]


def test_workload_that_failed_with_the_outbox_has_no_figures():
    plain = Chunk(latencies=(1.0,), each=100, elapsed=1.0, cpu=1.5)

    assert cells("empty", {PLAIN: plain}) == [("-", "-"), ("-", "-")]
