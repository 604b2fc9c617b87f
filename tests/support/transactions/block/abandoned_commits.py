"""Commits of blocks whose caller has died, and databases that are lost meanwhile."""

import signal
from contextlib import contextmanager

from coordination.transactions.core import prepared_names
from tests.support.transactions.block.writes import add, committing_in_order
from tests.support.transactions.crashes.grid_runner import _come_to
from tests.support.transactions.ledger import execute, prepared
from tests.support.waiting import until

BANKS = ("bank_a", "bank_b")
UNDECIDED = "branch.prepare.after"
DECIDED = "branch.commit.after"
_OPEN = """SELECT 1 FROM pg_stat_activity
WHERE datname = current_database() AND state = 'idle in transaction'"""


def pay(aliases=BANKS):
    """Add 1 in each database, and return the gid. The first one decides."""
    with committing_in_order(*aliases, name="pay") as tx:
        add(*aliases)
    return tx.gid


def prepared_gid():
    (name,) = prepared("bank_b")
    return prepared_names.gid_of(name)


def abandon(step, folder, aliases=BANKS):
    """Kill the caller of `pay` at a failpoint, and return the gid."""
    _come_to(step, signal.SIGKILL, lambda: pay(aliases), folder)
    until(lambda: not execute(aliases[0], _OPEN))
    return prepared_gid()


@contextmanager
def moved(using):
    """Give a database another identity, as the restore of a dump does."""
    ((comment,),) = execute(using, "SELECT obj_description('concord_commit'::regclass, 'pg_class')")
    execute(using, "COMMENT ON TABLE concord_commit IS 'another'")
    try:
        yield
    finally:
        execute(using, f"COMMENT ON TABLE concord_commit IS '{comment}'")


def restored(using):
    """Like `moved`, for an older dump, which has no records."""
    execute(using, "DELETE FROM concord_commit")
    return moved(using)
