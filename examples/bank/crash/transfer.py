"""The transfer between the visitor's two accounts, and what the databases show of it."""

from django.db import connections, transaction

from coordination.transactions.core import branch_names
from examples.bank.databases import ALIASES, database_of
from examples.bank.models import Account
from examples.bank.seed_data import VISITOR_ACCOUNTS
from examples.bank.transfers import send_payment

CENTS = 10_000


@transaction.atomic
def visitor_transfer() -> None:
    """Pay from the richer account to the other, so that the funds never run out."""
    payer, payee = sorted(VISITOR_ACCOUNTS, key=read_checking, reverse=True)
    send_payment(payer, payee, CENTS)


def read_checking(account: int) -> int:
    """Return an account's checking balance in cents."""
    return Account.objects.using(database_of(account).alias).get(pk=account).checking


def unfinished_gid() -> str | None:
    """Return the id of a visitor's transfer that is still prepared in a database, or None."""
    for alias in ALIASES:
        with connections[alias].cursor() as cursor:
            cursor.execute("SELECT gid FROM pg_prepared_xacts WHERE database = current_database()")
            names = [branch_names.parse(text) for (text,) in cursor.fetchall()]
        for name in names:
            if name is not None and name.label == visitor_transfer.__name__:
                return name.gid
    return None
