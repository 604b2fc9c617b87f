"""The bank's participants: `bank.a.deposit`, `bank.b.withdraw` and so on.

The same seven functions serve both databases, and run in Celery workers.
"""

from collections.abc import Iterator
from contextlib import contextmanager

from coordination import Context, participant
from examples.bank import applications
from examples.bank.books import Books, DeclinedError
from examples.bank.databases import DATABASES, BankDatabase

__all__ = ["Participants", "applications"]  # importing `applications` registers its participants


class Participants:
    """The participant functions of one database. Each votes no if `Books` declines."""

    def __init__(self, database: BankDatabase) -> None:
        self._books = Books(database)

    def balance(self, ctx: Context, account: int) -> None:
        """Read both balances; votes read-only."""
        with _voting(ctx):
            self._books.balance(account)

    def deposit(self, ctx: Context, account: int, cents: int) -> None:
        """Add `cents` to checking."""
        with _voting(ctx):
            self._books.deposit(account, cents)

    def withdraw(self, ctx: Context, account: int, cents: int) -> None:
        """Subtract `cents` from checking if the balance covers it."""
        with _voting(ctx):
            self._books.withdraw(account, cents)

    def transact_savings(self, ctx: Context, account: int, cents: int) -> None:
        """Add `cents`, of either sign, to savings, which stay at zero or above."""
        with _voting(ctx):
            self._books.transact_savings(account, cents)

    def write_check(self, ctx: Context, account: int, cents: int) -> None:
        """Subtract `cents` from checking, plus a fee if savings and checking do not cover it."""
        with _voting(ctx):
            self._books.write_check(account, cents)

    def close_out(self, ctx: Context, account: int, savings: int, checking: int) -> None:
        """Empty both balances if they are still as the caller read them."""
        with _voting(ctx):
            self._books.close_out(account, savings, checking)

    def cash(self, ctx: Context, drawer: int, cents: int) -> None:
        """Add `cents`, of either sign, to a cash drawer."""
        with _voting(ctx):
            self._books.cash(drawer, cents)


@contextmanager
def _voting(ctx: Context) -> Iterator[None]:
    try:
        yield
    except DeclinedError as declined:
        ctx.vote_no(str(declined))


for _database in DATABASES:
    _functions = Participants(_database)
    for _body in (
        _functions.balance,
        _functions.deposit,
        _functions.withdraw,
        _functions.transact_savings,
        _functions.write_check,
        _functions.close_out,
        _functions.cash,
    ):
        participant(f"bank.{_database.letter}.{_body.__name__}", using=_database.alias, mode="xa")(
            _body
        )
