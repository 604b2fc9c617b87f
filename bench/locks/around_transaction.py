"""A free lock on PostgreSQL around a transaction with one UPDATE. An agent loads this module."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import partial

from django.db import connection, transaction

from bench.harness.chunks import Case
from bench.locks import concord, floors, server_peers
from bench.locks.implementation import Hold, LockImplementation
from bench.locks.uncontended import UncontendedLock
from bench.orm_rows import update_row
from bench.rows import row_ids

_PIN_LEASE = """
SELECT FROM bench_lease WHERE name = %s AND holder = %s AND expires_at > clock_timestamp()
FOR SHARE"""

Check = Callable[[str, object], None]
"""Takes a lock's name and the value of its `with` statement, just before the commit."""

_rows = row_ids()


def cases() -> list[Case]:
    """Return a case for each lock. Concord checks its lease without the caller's help."""
    return [
        _case(concord.ON_POSTGRESQL),
        _case(concord.UNGUARDED_ON_POSTGRESQL),
        _case(server_peers.ADVISORY_LOCK),
        _case(floors.ON_POSTGRESQL, _pin_lease),
    ]


def _case(implementation: LockImplementation, check: Check | None = None) -> Case:
    def make() -> Hold:
        return partial(_transaction_under, implementation.make(), check)

    return UncontendedLock(replace(implementation, make=make))


@contextmanager
def _transaction_under(hold: Hold, check: Check | None, name: str) -> Iterator[None]:
    with hold(name) as held, transaction.atomic():
        # The UPDATE follows the block, or its row lock could pass for the lock under test.
        yield
        update_row("default", next(_rows))
        if check:
            check(name, held)


def _pin_lease(name: str, holder: object) -> None:
    with connection.cursor() as cursor:
        cursor.execute(_PIN_LEASE, (name, str(holder)))
        if cursor.rowcount != 1:
            raise RuntimeError("the lease expired")
