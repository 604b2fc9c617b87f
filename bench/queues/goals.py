"""The speed goals. They are printed, never asserted."""

from collections.abc import Mapping

from bench.harness.column_table import ColumnTable, violations
from bench.harness.report import Goal, against
from bench.queues import case_names

RUN_AIMS = (
    ("Redis", 0.4, case_names.CONCORD_RUN, case_names.CONCORD),
    ("PostgreSQL", 0.4, case_names.CONCORD_POSTGRESQL_RUN, case_names.CONCORD_POSTGRESQL),
    ("RabbitMQ", 1.0, case_names.CONCORD_RABBITMQ_RUN, case_names.AIO_PIKA_QUORUM),
)
"""For each server: the ratio to reach, the case of `run()`, and the case to compare it with."""


def goals(
    both: Mapping[str, ColumnTable], publishing: ColumnTable, latency: ColumnTable
) -> list[Goal]:
    """Return the goals, with None for figures that could not be measured.

    Args:
        both: the tables of concurrent publishing and consuming, by server.
        publishing: the table of publishing alone on RabbitMQ.
        latency: the latency table of all implementations.
    """
    return [
        *(
            against(both[server], f"run() on {server}: {other}", reach, ours, other)
            for server, reach, ours, other in RUN_AIMS
        ),
        Goal(
            "lost, duplicated or unacked by Concord",
            0,
            violations(*both.values(), publishing, latency),
            at_most=True,
        ),
    ]
