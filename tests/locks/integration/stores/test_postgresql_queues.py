"""The work of a PostgreSQL lock call does not depend on the length of the lock's queue."""

import pytest
from django.db import transaction

from coordination.locks.stores.postgresql.store import PostgresLocks
from tests.support.databases import ALIASES
from tests.support.locks.postgresql_locks import store
from tests.support.locks.store_requests import lock_info, make_request
from tests.support.table_statistics import rows_read
from tests.support.transactions.ledger import execute

__all__ = ["store"]

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

ACQUIRE = """
SELECT answer FROM concord_lock_acquire(
    p_kind => 'lock', p_name => 'a', p_call => %s, p_mode => 'exclusive', p_capacity => 1,
    p_ttl_ms => 60000, p_stay_ms => 60000, p_patience_ms => 60000, p_owner => '',
    p_context => '', p_metadata => '{}', p_channel => 'channel', p_node => 'locks test')"""
RELEASE = """
SELECT concord_lock_release(
    p_kind => 'lock', p_name => 'a', p_call => %s, p_kept_ms => 1000, p_said => '{}',
    p_node => 'locks test')"""


def test_join_and_handover_read_few_rows_of_a_long_queue() -> None:
    def join_and_hand_over():
        assert execute("default", ACQUIRE, "last") == [("waiting",)]
        assert execute("default", RELEASE, "100") == [("left",)]
        assert execute("default", RELEASE, "0") == [("released",)]
        assert execute("default", ACQUIRE, "1") == [("held",)]

    execute("default", "ANALYZE concord_lock_claim")  # the plans are made for an empty table
    with transaction.atomic():
        for number in range(200):
            execute("default", ACQUIRE, str(number))

        assert rows_read("concord_lock_claim", join_and_hand_over) < 20


def test_heartbeat_waits_for_no_locked_row(store: PostgresLocks) -> None:
    holder, locked, other = (make_request("a") for _ in range(3))
    for each in (holder, locked, other):
        store.acquire(each, waiter_ttl_ms=30_000)
    before = [each.until for each in lock_info(store, "a").waiters]
    with transaction.atomic():
        execute("default", "SELECT FROM concord_lock FOR UPDATE")
        execute("default", "SELECT FROM concord_lock_claim WHERE call = %s FOR UPDATE", locked.id)
        (reply,) = store.heartbeat({holder.resource: [locked.id, other.id]}, waiter_ttl_ms=60_000)

    after = [each.until for each in lock_info(store, "a").waiters]
    assert not reply.to_wake
    assert after[0] == before[0]
    assert after[1] > before[1]
