"""The speed goals. They are printed, never asserted."""

from bench.counters import case_names
from bench.counters.tables import ContendedTable, UncontendedTable
from bench.harness.column_table import violations
from bench.harness.report import Goal, against


def goals(free: UncontendedTable, contended: ContendedTable) -> list[Goal]:
    """Return the goals, with None for figures that could not be measured."""
    return [
        against(free, "free, Concord add x redis-py INCR", 1.2, case_names.ADD, case_names.INCR),
        against(
            free, "free, add(op_id) x redis-py INCR", 1.2, case_names.ADD_OP_ID, case_names.INCR
        ),
        against(contended, "contended, add x redis-py INCR", 1.2, case_names.ADD, case_names.INCR),
        against(
            contended, "contended, compare_and_set x WATCH", 3.0, case_names.CAS, case_names.WATCH
        ),
        Goal("lost or duplicated by Concord", 0, violations(free, contended), at_most=True),
    ]
