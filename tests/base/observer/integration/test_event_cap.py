"""PostgreSQL's event table is capped by its writers when no observer runs."""

from collections.abc import Iterator
from contextlib import ExitStack
from typing import Any

import psycopg
import pytest
from django.db import connection, transaction

from coordination import counter
from coordination.counters.stores.postgresql import store as counter_store
from coordination.transactions.branches import session_state
from tests.support.observing.event_cap import EVENTS_KEPT, dropped, skip_ids
from tests.support.transactions.ledger import execute

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.usefixtures("event_cap")]

INSERT = """
INSERT INTO concord_event_row (id, kind, object, name, version, actor, data)
SELECT id, 'test', %s, 'test ' || id %% 50, id, %s, jsonb_build_object('padding', repeat('x', 200))
FROM generate_series(%s::bigint, %s::bigint, %s) AS id
"""
TRIGGER_ID = 251 * 2_000
"""An id that runs the trigger, far enough ahead to make the first 10,000 ids old."""


def insert(first: int, last: int, *, step: int = 1, object_: str = "lock", actor: str = "") -> None:
    execute("default", INSERT, object_, actor, first, last, step)


def trigger(other: psycopg.Connection[Any], id_: int = TRIGGER_ID) -> None:
    other.execute(INSERT, ("lock", "", id_, id_, 1))


def old_rows() -> int:
    return execute("default", "SELECT count(*) FROM concord_event_row WHERE id <= 10000")[0][0]


@pytest.fixture
def others() -> Iterator[list[psycopg.Connection[Any]]]:
    """Open two more connections. A call that waits for a lock fails instead of hanging."""
    parameters = connection.get_connection_params() | {"options": "-c lock_timeout=20s"}
    with ExitStack() as stack:
        yield [stack.enter_context(psycopg.connect(**parameters)) for _ in range(2)]


def test_rows_and_size_level_off() -> None:
    sizes, step = [], 100
    for number in range(12):
        insert(number * EVENTS_KEPT + step, (number + 1) * EVENTS_KEPT, step=step)
        execute("default", "VACUUM concord_event_row")
        sizes += execute("default", "SELECT pg_total_relation_size('concord_event_row')")[0]

    ((rows,),) = execute("default", "SELECT count(*) FROM concord_event_row")
    assert EVENTS_KEPT // step <= rows <= EVENTS_KEPT // step + 251
    assert dropped() == {"lock": 12 * EVENTS_KEPT // step - rows}
    assert execute("default", "SELECT count(*) FROM concord_event_gap") == [(1,)]
    assert sizes[-1] < 1.5 * sizes[3]


def test_evidence_that_is_still_needed_stays() -> None:
    for id_, object_ in enumerate(("lock", "counter", "queue", "optimistic", "transaction"), 1):
        insert(id_, id_, object_=object_)
    insert(6, 6, object_="cache")
    insert(7, 7, actor="ada")
    insert(8, 8)
    execute("default", "UPDATE concord_event_row SET seq = 1 WHERE id = 8")
    insert(52, 52, object_="counter")  # the last event of the same counter as id 2
    newest_old = TRIGGER_ID - EVENTS_KEPT
    insert(newest_old + 1, newest_old + 1)

    insert(TRIGGER_ID, TRIGGER_ID)

    left = execute("default", "SELECT id FROM concord_event_row ORDER BY id")
    assert [id_ for (id_,) in left] == [5, 6, 7, 8, 52, newest_old + 1, TRIGGER_ID]
    assert dropped() == {"lock": 1, "counter": 1, "queue": 1, "optimistic": 1}


def test_backlog_is_dropped_in_bounded_steps_past_the_rows_that_stay() -> None:
    insert(1, 5_000, object_="transaction")
    insert(5_001, 9_000)
    left = []
    for id_ in range(TRIGGER_ID, TRIGGER_ID + 3 * 251, 251):
        insert(id_, id_)
        left.append(old_rows())

    assert left == [9_000, 6_000, 5_000]


def test_locked_rows_are_skipped_and_dropped_later(others: list[psycopg.Connection[Any]]) -> None:
    holder, writer = others
    insert(1, 10)
    holder.execute("SELECT FROM concord_event_row WHERE id <= 3 FOR UPDATE")
    trigger(writer)
    writer.commit()
    holder.commit()
    assert old_rows() == 3

    for id_ in range(TRIGGER_ID + 251, TRIGGER_ID + 251 + 65_536 + 502, 251):
        trigger(writer, id_)
    writer.commit()
    assert (old_rows(), dropped()) == (0, {"lock": 10})


def test_open_transaction_locks_no_old_rows(others: list[psycopg.Connection[Any]]) -> None:
    insert(1, 10)
    trigger(others[0])

    assert len(execute("default", "SELECT 1 FROM concord_event_row FOR UPDATE NOWAIT")) == 10
    others[0].rollback()
    assert (old_rows(), dropped()) == (10, {})


def test_prepared_transaction_blocks_no_writer(others: list[psycopg.Connection[Any]]) -> None:
    prepared, writer = others
    insert(1, 10)
    prepared.tpc_begin("test-event-cap")
    trigger(prepared)
    prepared.tpc_prepare()
    try:
        execute("default", "SELECT setval('concord_event_cap_position', 0)")
        trigger(writer, TRIGGER_ID + 251)
        writer.commit()
    finally:
        prepared.tpc_commit()

    assert (old_rows(), dropped()) == (0, {"lock": 10})


@pytest.mark.parametrize("as_branch", [False, True])
def test_prepared_transaction_locks_no_old_rows(
    others: list[psycopg.Connection[Any]], as_branch: bool
) -> None:
    prepared = others[0]
    insert(1, 10)
    prepared.tpc_begin("test-event-cap")
    trigger(prepared)
    if as_branch:
        check_deferred, _ = session_state.restore([""] * session_state.COUNT)
        prepared.execute(check_deferred.sql.encode())
    prepared.tpc_prepare()
    try:
        assert len(execute("default", "SELECT 1 FROM concord_event_row FOR UPDATE NOWAIT")) == 10
    finally:
        prepared.tpc_commit()


@pytest.mark.parametrize(("path", "kept"), [("elsewhere", 0), pytest.param("", 10, id="restore")])
def test_writer_caps_with_any_search_path_but_a_restore_does_not(
    others: list[psycopg.Connection[Any]], path: str, kept: int
) -> None:
    insert(1, 10)
    trigger(others[0])
    others[0].execute("SELECT set_config('search_path', %s, true)", [path])
    others[0].commit()

    assert execute("default", "SELECT count(*) FROM concord_event_row") == [(kept + 1,)]


def test_locked_gap_table_blocks_no_writer(others: list[psycopg.Connection[Any]]) -> None:
    holder, writer = others
    insert(1, 10)
    holder.execute("LOCK TABLE concord_event_gap")
    trigger(writer)
    writer.commit()

    assert old_rows() == 10


@pytest.mark.parametrize("level", ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"])
def test_concurrent_writers_both_commit(others: list[psycopg.Connection[Any]], level: str) -> None:
    insert(1, 10)
    for number, other in enumerate(others):
        other.execute(f"SET TRANSACTION ISOLATION LEVEL {level}")
        trigger(other, TRIGGER_ID + 251 * number)
    for other in others:
        execute("default", "SELECT setval('concord_event_cap_position', 0)")
        other.commit()

    assert execute("default", "SELECT count(*) FROM concord_event_row WHERE id > 10") == [(2,)]
    assert old_rows() == (10 if level == "SERIALIZABLE" else 0)


def test_counter_that_is_always_serializable_is_capped(monkeypatch: pytest.MonkeyPatch) -> None:
    c = counter("a", using="database")
    c.add_many([1] * 5)
    skip_ids()
    monkeypatch.setattr(counter_store, "CLEANUP_SHARE", 1.0)

    with transaction.atomic():
        execute("default", "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE")
        c.add(1)

    assert dropped() == {"counter": 5}


def test_op_ids_outlast_their_events() -> None:
    c = counter("a", using="database")
    c.add(5, op_id="five")
    skip_ids()
    c.add_many([1] * 251)

    assert dropped() == {"counter": 1}
    assert c.add(5, op_id="five") == 5
    assert [past.version for past in c.history(1_000)] == list(range(252, 1, -1))
