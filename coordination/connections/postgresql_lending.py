"""Whether a pool in front of PostgreSQL, as PgBouncer, lends its connections by transaction."""

from contextlib import closing
from functools import partial

from django.db import connections

from coordination import clock
from coordination.connections import database
from coordination.connections.database import Statement, StatementRefused
from coordination.connections.postgresql_wire import Wire, WireLost

DEADLINE_S = 2.0
BACKEND = b"SELECT pg_backend_pid()"
KNOWS_OUR_NAME = Statement(
    "SELECT EXISTS (SELECT FROM pg_prepared_statements WHERE starts_with(name, %s))", ("concord_",)
)


def lends_by_transaction(alias: str) -> bool:
    """Whether two open connections take turns at those that the server has.

    False as well where a second one cannot be had.
    """
    until = clock.monotonic() + DEADLINE_S
    connect = partial(Wire, alias, until, prepares=False)
    try:
        with closing(connect()) as one, closing(connect()) as other:
            pairs = [(one.run(BACKEND, (), until), other.run(BACKEND, (), until)) for _ in range(3)]
    except (WireLost, StatementRefused):
        return False
    return pairs[0][0] == pairs[0][1] or pairs.count(pairs[0]) < len(pairs)


def mixes_prepared_statements(alias: str) -> bool:
    """Whether statements of the alias are prepared by name, and such a pool leaves the names alone.

    Each process counts its own, so one could run another's. A pool that knows of them names them
    itself.
    """
    if connections[alias].get_connection_params().get("prepare_threshold") is None:
        return False
    try:
        known: bool = database.run(alias, KNOWS_OUR_NAME)[0].rows[0][0]
    except StatementRefused:  # another process has taken the name there
        return True
    return known
