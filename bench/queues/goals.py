"""The speed goals. They are printed, never asserted."""

from collections.abc import Mapping

from bench.harness.column_table import ColumnTable, violations
from bench.harness.report import Goal, against
from bench.queues import case_names


def goals(
    both: Mapping[str, ColumnTable], publishing: ColumnTable, latency: ColumnTable
) -> list[Goal]:
    """Return the goals, with None for figures that could not be measured.

    Args:
        both: the tables of concurrent publishing and consuming, by server.
        publishing: the table of publishing alone on RabbitMQ.
        latency: the latency table of all implementations.
    """
    redis, postgresql = both["Redis"], both["PostgreSQL"]
    ours = case_names.CONCORD_POSTGRESQL
    return [
        against(
            redis, "Redis, 64: streams, pipelined", 0.8, case_names.CONCORD, case_names.STREAMS
        ),
        *(
            against(publishing, f"RabbitMQ publish 64: {peer}", reach, ours_, peer)
            for ours_ in (case_names.CONCORD_RABBITMQ,)
            for reach, peer in (
                (3.0, case_names.PIKA_CLASSIC),
                (3.0, case_names.PIKA_QUORUM),
                (1.0, case_names.AIO_PIKA_CLASSIC),
                (1.0, case_names.AIO_PIKA_QUORUM),
            )
        ),
        against(
            postgresql, "PostgreSQL, 64: SKIP LOCKED, DELETE", 0.7, ours, case_names.SKIP_LOCKED
        ),
        against(postgresql, "... lease then DELETE", 0.7, ours, case_names.SKIP_LOCKED_LEASE),
        against(
            postgresql, "PostgreSQL, 64: procrastinate", 1.5, ours, case_names.PROCRASTINATE_BATCH
        ),
        Goal(
            "lost, duplicated or unacked by Concord",
            0,
            violations(*both.values(), publishing, latency),
            at_most=True,
        ),
    ]
