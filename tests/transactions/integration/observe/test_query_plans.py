"""Frequent queries must use indexes, so that their cost does not grow with the table."""

import pytest
from django.db import connection, transaction

from coordination.base.observer.guarantee_checks.queries import flag_violated_records
from coordination.base.observer.storage.reading import EVENTS_BETWEEN
from coordination.connections.statements import Params
from coordination.metrics import queries
from coordination.queues.core.types import MessageState
from coordination.queues.stores.sql_codec import STATE_CONDITIONS
from coordination.queues.stores.sql_store import PEEK
from coordination.transactions.observe import scans
from coordination.transactions.recovery import pruner
from coordination.transactions.stores.postgresql import store as coordinator

pytestmark = pytest.mark.django_db

WEEK_MS = 7 * 86_400_000
FIRST_PAGE = (WEEK_MS, "infinity", "infinity", "", 200)


@pytest.mark.parametrize(
    ("statement", "values", "column"),
    [
        pytest.param(
            pruner.CANDIDATES,
            {
                "retention_ms": WEEK_MS,
                "peer_retention_ms": WEEK_MS,
                "node": "bank",
                "after_time": "-infinity",
                "after_gid": "",
                "limit": 200,
            },
            "created_at",
            id="what may be forgotten",
        ),
        pytest.param(scans.TRANSACTIONS, FIRST_PAGE, "created_at", id="recheck"),
        pytest.param(coordinator.LEASE_DUE, (50, 1_000, 1_000), "next_at", id="due transactions"),
        pytest.param(EVENTS_BETWEEN, (1, 2, ["lock"]), "seq", id="event rows"),
        pytest.param(EVENTS_BETWEEN, (1, 2, ["lock"]), "last_seq", id="event batches"),
    ],
)
def test_frequent_query_uses_its_index(statement: str, values: Params, column: str) -> None:
    plan = _plan(statement, values)
    searched = [line for line in plan if "Index Cond" in line]
    assert any(f"({column} " in line for line in searched), "\n".join(plan)


def test_held_locks_are_found_by_their_two_indexes() -> None:
    with transaction.atomic(), connection.cursor() as cursor:
        # In an empty table, reading a whole unrelated index can be cheaper than combining two.
        cursor.execute("SET LOCAL enable_indexscan = off")
        plan = "\n".join(_plan(queries.LOCKS, ()))

    assert "concord_lockrec_until" in plan
    assert "concord_lockrec_queue" in plan


@pytest.mark.parametrize(
    ("records", "index"),
    [
        ("concord_lock_record", "concord_lockrec_dispute"),
        ("concord_counter_record", "concord_counterrec_dispute"),
        ("concord_queue_record", "concord_queuerec_dispute"),
    ],
)
def test_violation_query_reads_only_records_with_open_violations(records: str, index: str) -> None:
    found = flag_violated_records(records, "mutual_exclusion")
    plan = _plan(found.sql, found.params or ())
    assert any(index in line for line in plan), "\n".join(plan)


@pytest.mark.parametrize("state", [MessageState.READY, MessageState.IN_FLIGHT])
def test_the_first_messages_are_found_without_sorting_all(state: MessageState) -> None:
    statement = PEEK.format(STATE_CONDITIONS[state]).replace("$1", "%s").replace("$2", "%s")
    plan = _plan(statement, ("emails", 10))
    assert not any("Sort" in line for line in plan), "\n".join(plan)


def _plan(statement: str, values: Params) -> list[str]:
    with transaction.atomic(), connection.cursor() as cursor:
        # The tables are almost empty, so without this the planner could choose any plan.
        cursor.execute("SET LOCAL enable_seqscan = off")
        cursor.execute("SET LOCAL enable_sort = off")
        cursor.execute(f"EXPLAIN {statement}", values)
        return [line for (line,) in cursor.fetchall()]
