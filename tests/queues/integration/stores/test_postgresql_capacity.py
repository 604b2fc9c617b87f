"""On PostgreSQL, max_length is exact, and open transactions below it do not wait for each other."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from threading import Barrier

import pytest
from django.db import connections, transaction

from coordination import queue
from coordination.exceptions import QueueFull
from tests.support.databases import ALIASES
from tests.support.queues.consumption import balanced, drained
from tests.support.queues.postgresql_sessions import publish
from tests.support.queues.postgresql_store import configured, warm
from tests.support.transactions.ledger import execute
from tests.support.waiting import until

pytestmark = [
    pytest.mark.django_db(transaction=True, databases=ALIASES),
    pytest.mark.usefixtures("store"),
]

SLEEPERS = """
SELECT 1 FROM pg_stat_activity WHERE wait_event = 'PgSleep' AND datname = current_database()"""


def in_threads(count, request):
    def run(number):
        try:
            request(number)
        finally:
            connections.close_all()

    with ThreadPoolExecutor(count) as pool:
        list(pool.map(run, range(count)))


def test_open_transactions_fill_two_new_queues_in_either_order():
    all_are_open = Barrier(4, timeout=20)

    def request(number):
        with transaction.atomic():
            for name in "ab" if number % 2 else "ba":
                queue(name, max_length=20).publish(0, group="g")
                queue(name, max_length=20).publish_many(range(4))
                all_are_open.wait()

    in_threads(4, request)

    assert [queue(name).stats().held for name in "ab"] == [20, 20]


def test_messages_of_prepared_transactions_count_towards_the_limit(connect):
    warm("a")
    session = connect()
    for number in (1, 2):
        publish(session, "a", [number], bound=3)
        session.execute(f"PREPARE TRANSACTION 'publisher-{number}'")

    assert publish(session, "a", [3, 4], bound=3) == "full"
    assert publish(session, "a", [3], bound=3) == "ok"


def test_duplicates_of_a_committed_message_do_not_wait_for_each_other():
    first = queue("a").publish(0, dedup_id="d")
    both_are_open = Barrier(2, timeout=20)

    def request(number):
        with transaction.atomic():
            assert queue("a").publish(number, dedup_id="d") == first
            both_are_open.wait()

    in_threads(2, request)


def test_racing_transactions_stop_exactly_at_the_limit():
    queues = [warm(name, max_length=37) for name in "ab"]

    def request(number):
        for attempt in range(12):
            with transaction.atomic():
                for q in 2 * queues[:: 1 if number % 2 else -1]:
                    with suppress(QueueFull):
                        q.publish(number)
                transaction.set_rollback(attempt in {1, 3})

    in_threads(6, request)

    assert [q.stats().held for q in queues] == [37, 37]


def test_savepoint_rollback_and_rejection_leave_no_claim(connect):
    warm("a")
    first = connect()
    second = connect()
    assert publish(first, "a", [1], bound=5) == "ok"
    with first.transaction(force_rollback=True):
        assert publish(first, "a", range(4), bound=5) == "ok"
        assert publish(second, "a", [1], bound=5) == "full"
    assert publish(first, "a", range(5), bound=5) == "full"
    assert publish(first, "a", [1], bound=5) == "ok"

    assert publish(second, "a", range(3), bound=5) == "ok"
    assert publish(second, "a", [1], bound=5) == "full"


@pytest.mark.parametrize(("outcome", "delivered"), [("commit", 1), ("rollback", 2)])
def test_publisher_waits_for_the_transaction_with_the_last_capacity(connect, outcome, delivered):
    q = warm("a", max_length=1)
    session = connect()
    publish(session, "a", [1], bound=1)
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(q.publish, 2)
        until(lambda: execute("default", SLEEPERS))
        getattr(session, outcome)()
        with suppress(QueueFull):
            waiting.result()

    assert [message.body for message in drained(q)] == [delivered]


def test_rejected_message_does_not_use_up_its_dedup_id():
    q = queue("a", max_length=1)
    q.publish(1)
    with pytest.raises(QueueFull):
        q.publish(2, dedup_id="d")
    drained(q)
    q.publish(3, dedup_id="d")

    assert [message.body for message in drained(q)] == [3]


def test_move_takes_only_the_unclaimed_capacity(connect, settings):
    configured(settings, using="default", deadline_s=2)
    target = warm("b", max_length=5)
    queue("a").publish_many(range(4))
    session = connect()
    publish(session, "b", range(2), bound=5)
    with suppress(QueueFull):
        queue("a").move("b")
    session.commit()

    assert (queue("a").stats().held, target.stats().held) == (1, 5)
    balanced(target)


def test_many_publishes_in_one_transaction_take_few_locks(connect):
    warm("a")
    session = connect()
    assert {publish(session, "a", [n], bound=500) for n in range(500)} == {"ok"}

    locks = "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()"
    assert session.execute(locks).fetchone()[0] < 100
    assert publish(connect(), "a", [1], bound=500) == "full"
