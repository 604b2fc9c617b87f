"""A cash register (till) in SQLite, used as a last-resource participant because it cannot prepare.

The till and the two banks' ledgers start with 300 cents in total.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from django.db import connections

from coordination import participant
from coordination.transactions.participants import registry as transaction_registry
from coordination.transactions.participants.context import Context
from tests.support.transactions.branch_modes import LITE, sqlite
from tests.support.transactions.ledger import amount, execute, ledgers
from tests.support.transactions.saga_steps import hooks


@contextmanager
def till(folder: Path) -> Iterator[None]:
    """Create the till and register its participants, each of which calls `hooks["till"]`."""
    registry = transaction_registry._registry
    transaction_registry._registry = dict(registry)
    hooks.clear()
    participant("test.till.move", using=LITE, mode="last")(move)
    participant("test.till.other", using=LITE, mode="last")(other)
    participant("test.safe.move", using="bank_a", mode="last")(move_safe)
    with ledgers(), sqlite(folder):
        execute(LITE, "CREATE TABLE ledger (id int PRIMARY KEY, amount int NOT NULL)")
        execute(LITE, "INSERT INTO ledger VALUES (1, 100)")
        try:
            yield
        finally:
            transaction_registry._registry = registry
            connections[LITE].close()


def move(ctx: Context, cents: int, refuse: bool = False) -> None:
    execute(LITE, "UPDATE ledger SET amount = amount + %s WHERE id = 1", cents)
    hooks.get("till", lambda: None)()
    if refuse:
        ctx.vote_no("the till is closed")


def other(ctx: Context, cents: int) -> None:
    move(ctx, cents)


def move_safe(ctx: Context, cents: int) -> None:
    """Like `move`, but on bank_a: a last resource in a database that could also prepare."""
    execute("bank_a", "UPDATE ledger SET amount = amount + %s WHERE id = 1", cents)
    hooks.get("till", lambda: None)()


def held() -> tuple[int, int, int]:
    """Return the balances of the till, bank_a and bank_b."""
    # bank_b keeps reserved money in its second row.
    aside = execute("bank_b", "SELECT coalesce(sum(amount), 0) FROM ledger WHERE id = 2")[0][0]
    return amount(LITE), amount("bank_a"), amount("bank_b") + aside
