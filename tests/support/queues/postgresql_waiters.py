"""Observes the wakeups of a PostgreSQL queue's consumers."""

from tests.support.transactions.ledger import execute


def add_waiters(q, count):
    """Register waiters that never poll, so only a wakeup removes one."""
    for number in range(count):
        q.store.reserve(
            q.declared, op=f"waiter{number}", count=1, waiter_ttl_ms=600_000, result_ttl_ms=1
        )


def waiters():
    """Count the waiters. A commit does not wait for its wakeup, so poll this with `until()`."""
    return execute("default", "SELECT count(*) FROM concord_queue_waiter")[0][0]
