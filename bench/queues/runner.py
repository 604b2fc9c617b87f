"""Runs the queue benchmarks: throughput per server, publishing alone, and latency."""

import sys

from bench.harness.agents import Agent
from bench.harness.machine_info import describe_machine
from bench.harness.measurement import measure_agents, measure_pairings
from bench.harness.ratio_table import Pairing, RatioTable
from bench.harness.report import Report
from bench.queues import case_names
from bench.queues.producer_consumer import QueueChunk
from bench.queues.tables import Latency, Throughput
from bench.servers import bench_servers, migrate_sqlite

NOTES = """
One producer process and one consumer process, with bodies of 1 KiB. "violated" counts messages that
were lost, consumed twice, or left unacked. All servers are single servers on this machine. Redis
fsyncs once a second; RabbitMQ's queues are durable,
messages persistent and confirmed, mandatory with pika and Concord; PostgreSQL flushes each commit;
SQLite uses Django's defaults. Each turn fills a new queue for 0.4 s and drains it; us/msg runs from
the first call to the last ack (for tasks, to the last task body). "x base" is the baseline's time
divided by the case's, as the median over the cycles with quartiles q1 and q3; cases take turns in
random order. 64: that many messages per call, or in flight; one by one: one per call. Streams keep
acked entries. Prefetch is 64. Tasks use JSON and are acked after they return; Celery runs one solo
process, dramatiq 8 threads, procrastinate 10 jobs at once. Concord counts attempts, issues
receipts, records each change (except on RabbitMQ, where attempts and acks are kept in Redis), and
retries idempotently. Latency runs from a message's due time until it is received. CPU is that of
both processes.
"""
PACKAGES = (
    "redis",
    "hiredis",
    "amqp",
    "kombu",
    "celery",
    "pika",
    "aio-pika",
    "dramatiq",
    "procrastinate",
    "psycopg",
    "Django",
)
BASES = {
    "Redis": case_names.STREAMS,
    "RabbitMQ": case_names.AIO_PIKA_QUORUM,
    "PostgreSQL": case_names.SKIP_LOCKED,
}
RATIO_NOTES = "The cases are those of the part `queues`, at full speed."
PEERS = {
    "Redis": {
        "batches of 64": (case_names.CONCORD, case_names.STREAMS),
        "`run()`": (case_names.CONCORD_RUN, case_names.STREAMS),
        "one by one": (case_names.CONCORD_ONE, case_names.STREAMS_ONE),
    },
    "PostgreSQL": {
        "batches of 64": (case_names.CONCORD_POSTGRESQL, case_names.SKIP_LOCKED),
        "`run()`": (case_names.CONCORD_POSTGRESQL_RUN, case_names.SKIP_LOCKED),
        "one by one": (case_names.CONCORD_POSTGRESQL_ONE, case_names.SKIP_LOCKED_ONE),
    },
    "RabbitMQ": {
        "batches of 64": (case_names.CONCORD_RABBITMQ, case_names.AIO_PIKA_QUORUM),
        "`run()`": (case_names.CONCORD_RABBITMQ_RUN, case_names.AIO_PIKA_QUORUM),
        "one by one": (case_names.CONCORD_RABBITMQ_ONE, case_names.PIKA_QUORUM),
    },
}
"""For each server and way to consume, Concord's case and its peer."""


def measure(report: Report, *, seconds: float, broker: str) -> None:
    """Start the servers and measure each of five tables for `seconds`, or at least four cycles.

    `broker` is not used.
    """
    with bench_servers(broker, optional=("rabbitmq",)):
        migrate_sqlite()
        _create_tables()
        report.begin(NOTES, describe_machine(PACKAGES))
        for server in BASES:
            report.add(_throughput(server, "both", seconds, report.failures))
        report.add(_throughput("RabbitMQ", "publishing", seconds, report.failures))
        report.add(_latency(seconds, report.failures))


def measure_ratios(report: Report, *, seconds: float, broker: str) -> None:
    """Measure Concord beside only its peers, on each server for a third of `seconds`."""
    with bench_servers(broker, optional=("rabbitmq",)):
        report.begin(RATIO_NOTES, describe_machine(PACKAGES))
        table = RatioTable("queues")
        for server, ways in PEERS.items():
            pairings = [
                Pairing(label=f"{server}, {way}", case=case, peer=peer, is_rate=True)
                for way, (case, peer) in ways.items()
            ]
            with Agent("bench.queues.producer_consumer", server, "both", chunk=QueueChunk) as agent:
                measure_pairings(table, pairings, [agent], seconds / 3, report.failures, warm_up=1)
        report.add(table)


def _throughput(server: str, mode: str, seconds: float, failures: list[str]) -> Throughput:
    title = f"{server}, {'publishing alone' if mode == 'publishing' else 'throughput'}"
    with Agent("bench.queues.producer_consumer", server, mode, chunk=QueueChunk) as agent:
        # Every chunk forks new processes, so only the servers need to warm up.
        result = measure_agents(title, [agent], seconds, failures, warm_up=1)
    return Throughput(
        title=f"{title} (base: {BASES[server]})", base=BASES[server], series=result.series
    )


def _latency(seconds: float, failures: list[str]) -> Latency:
    title = "latency, 100 messages a second"
    with Agent("bench.queues.producer_consumer", "", "latency", chunk=QueueChunk) as agent:
        result = measure_agents(title, [agent], seconds, failures, warm_up=1)
    return Latency(title=title, base=case_names.STREAMS, series=result.series)


def _create_tables() -> None:
    from bench.queues import procrastinate_peer

    try:
        procrastinate_peer.create_tables()
    except ImportError as error:
        sys.stderr.write(f"continuing without procrastinate: {error}\n")
