"""Prepared publishers keep their capacity and their place in the queue when the server crashes."""

import os
import signal

import pytest
from django.db import connections

from tests.support.databases import ALIASES
from tests.support.queues.consumption import balanced, drained
from tests.support.queues.postgresql_sessions import publish
from tests.support.queues.postgresql_store import warm
from tests.support.transactions.ledger import execute


@pytest.mark.django_db(transaction=True, databases=ALIASES)
@pytest.mark.usefixtures("store")
def test_prepared_messages_count_and_arrive_after_a_crash(connect, servers):
    q = warm("a")
    session = connect()
    for number in (1, 2):
        publish(session, "a", [number], bound=3)
        session.execute(f"PREPARE TRANSACTION 'publisher-{number}'")
    try:
        assert publish(session, "a", [3, 4], bound=3) == "full"
        q.publish_many(range(100))
        q.ack(q.reserve(batch=100))
        execute("default", "SELECT concord_queue_merge(id) FROM concord_queue")
        connections.close_all()
        os.kill(servers.pid("postgresql"), signal.SIGKILL)
        servers.await_ready("postgresql")

        with connect() as session:
            assert publish(session, "a", [3, 4], bound=3) == "full"
            assert publish(session, "a", [3], bound=3) == "ok"
    finally:
        for number in (1, 2):
            execute("default", f"COMMIT PREPARED 'publisher-{number}'")

    assert [message.body for message in drained(q)] == [1, 2, 3]
    balanced(q)
