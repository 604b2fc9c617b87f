"""Creates the bank's accounts. Running it again creates only the missing ones."""

from examples.bank.databases import DATABASES, DRAWERS, database_of
from examples.bank.models import Account, Drawer


def seed(accounts: int) -> None:
    """Make sure accounts 1..`accounts` and the drawers exist; existing balances stay.

    Raises:
        ValueError: fewer than two accounts, so that one database would have none.
        django.db.OperationalError: a database is not reachable.
        django.db.ProgrammingError: a database is not migrated.
    """
    if accounts < 2:
        raise ValueError(f"accounts must be at least 2, not {accounts}")
    for database in DATABASES:
        Account.objects.using(database.alias).bulk_create(
            (
                Account(id=number, name=f"Customer {number}")
                for number in range(1, accounts + 1)
                if database_of(number) == database
            ),
            ignore_conflicts=True,
            batch_size=500,
        )
        Drawer.objects.using(database.alias).bulk_create(
            (Drawer(id=number) for number in range(1, DRAWERS + 1)), ignore_conflicts=True
        )
