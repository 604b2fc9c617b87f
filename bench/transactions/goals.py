"""The speed goals. They are printed, never asserted."""

from bench.harness.report import Goal, Table, against
from bench.transactions.case_names import CELERY_32, RAW, SAGA


def goals(inline: Table, with_workers: Table) -> list[Goal]:
    """Return the goals, with None for figures that could not be measured."""
    return [
        against(with_workers, "2PC through Celery at 32 x raw sequential TPC", 0.6, CELERY_32, RAW),
        against(inline, "saga inline x raw sequential TPC", 0.3, SAGA, RAW),
    ]
