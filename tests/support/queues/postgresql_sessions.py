"""Calls the functions of PostgreSQL queues on plain connections, to control their transactions."""

from contextlib import ExitStack
from uuid import uuid4

import psycopg
import pytest
from django.db import connection

PUBLISH = """
SELECT concord_queue_publish(
    p_node => 'queues test', p_queue => %(name)s, p_op => %(op)s, p_kept_ms => 1,
    p_content => '', p_bound => %(bound)s, p_window_ms => 1, p_wakes => false,
    p_ids => %(ids)s, p_headers => '', p_bodies => %(bodies)s, p_priorities => %(priority)s,
    p_delays => %(delay_us)s, p_dues => '', p_lasts => %(lasts_us)s, p_groups => %(group)s,
    p_dedups => '', p_wait_ms => 50)"""


@pytest.fixture
def connect():
    """Yield a function that opens a connection to the test database, without autocommit."""
    with ExitStack() as stack:

        def open_session():
            session = psycopg.connect(**connection.get_connection_params())
            stack.callback(session.close)
            return session

        yield open_session


def publish(session, name, numbers, *, bound=None, **options):
    """Publish a message for each number, and return the result of the SQL function."""
    params = {
        option: "\n".join([str(options[option])] * len(numbers)) if option in options else ""
        for option in ("priority", "delay_us", "lasts_us", "group")
    }
    params |= {
        "name": name,
        "op": uuid4().hex,
        "bound": bound,
        "ids": "\n".join(uuid4().hex for _ in numbers),
        "bodies": "\n".join(map(str, numbers)),
    }
    return session.execute(PUBLISH, params).fetchone()[0]
