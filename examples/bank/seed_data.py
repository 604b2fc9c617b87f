"""Creates the bank's accounts. Running it again creates only the missing ones."""

from examples.bank.databases import DATABASES, DRAWERS, atomic_spans_both, database_of
from examples.bank.models import Account, Drawer

VISITOR_ACCOUNTS = (1_000_000_000, 1_000_000_001)
"""One account in each database that the load leaves alone. They count towards the total."""


def seed(accounts: int) -> None:
    """Make sure accounts 1..`accounts` and the drawers exist; existing balances stay.

    Raises:
        ValueError: fewer than two accounts, so that one database would have none.
        django.db.OperationalError: a database is not reachable.
        django.db.ProgrammingError: a database is not migrated.
    """
    if accounts < 2:
        raise ValueError(f"accounts must be at least 2, not {accounts}")
    numbers = list(range(1, accounts + 1))
    if atomic_spans_both():
        numbers += VISITOR_ACCOUNTS
    for database in DATABASES:
        Account.objects.using(database.alias).bulk_create(
            (
                Account(id=number, name=f"Customer {number}")
                for number in numbers
                if database_of(number) == database
            ),
            ignore_conflicts=True,
            batch_size=500,
        )
        Drawer.objects.using(database.alias).bulk_create(
            (Drawer(id=number) for number in range(1, DRAWERS + 1)), ignore_conflicts=True
        )
