"""The bank's participants: `bank.a.deposit`, `bank.b.withdraw` and so on.

The same seven functions serve both databases. Each changes its row with one UPDATE whose WHERE
clause holds the business rule, so there is no race between check and change. The reason is queried
only if no row matched. `balance` writes nothing and so votes read-only. All amounts are integer
cents.
"""

from typing import NoReturn

from django.db.models import Case, F, QuerySet, Value, When

from coordination import Context, participant
from examples.bank import applications, money
from examples.bank.databases import DATABASES, BankDatabase, database_of
from examples.bank.models import Account, Drawer

__all__ = ["Books", "applications"]  # importing `applications` registers its participants


class Books:
    """The accounts of one database. Its methods are the participant functions.

    Each raises TypeError or ValueError for invalid arguments before it queries the database, and
    votes no if the balances do not allow the operation.
    """

    def __init__(self, database: BankDatabase) -> None:
        self.database = database

    def balance(self, ctx: Context, account: int) -> None:
        """Read both balances; votes read-only."""
        if self._row(account).values_list("savings", "checking").first() is None:
            ctx.vote_no(f"unknown account {account}")

    def deposit(self, ctx: Context, account: int, cents: int) -> None:
        """Add `cents` to checking."""
        _check_amount(cents)
        if not self._row(account).update(checking=F("checking") + cents):
            ctx.vote_no(f"unknown account {account}")

    def withdraw(self, ctx: Context, account: int, cents: int) -> None:
        """Subtract `cents` from checking if the balance covers it."""
        _check_amount(cents)
        row = self._row(account).filter(checking__gte=cents)
        if not row.update(checking=F("checking") - cents):
            self._vote_no(ctx, account, "insufficient funds")

    def transact_savings(self, ctx: Context, account: int, cents: int) -> None:
        """Add `cents`, of either sign, to savings, which stay at zero or above."""
        _check_amount(abs(_integer("cents", cents)))
        row = self._row(account).filter(savings__gte=-cents)
        if not row.update(savings=F("savings") + cents):
            self._vote_no(ctx, account, "insufficient funds")

    def write_check(self, ctx: Context, account: int, cents: int) -> None:
        """Subtract `cents` from checking, plus a fee if savings and checking do not cover it."""
        _check_amount(cents)
        fee = Case(
            When(savings__lt=Value(cents) - F("checking"), then=Value(money.OVERDRAFT_FEE)),
            default=Value(0),
        )
        row = self._row(account).filter(checking__gte=fee + (cents - money.OVERDRAFT_LIMIT))
        if not row.update(checking=F("checking") - cents - fee, fees=F("fees") + fee):
            self._vote_no(ctx, account, "insufficient funds")

    def close_out(self, ctx: Context, account: int, savings: int, checking: int) -> None:
        """Empty both balances if they are still as the caller read them."""
        if _integer("savings", savings) + _integer("checking", checking) <= 0:
            ctx.vote_no("insufficient funds")
        row = self._row(account).filter(savings=savings, checking=checking)
        if not row.update(savings=0, checking=0):
            self._vote_no(ctx, account, "balance has moved")

    def cash(self, ctx: Context, drawer: int, cents: int) -> None:
        """Add `cents`, of either sign, to a cash drawer."""
        _check_amount(abs(_integer("cents", cents)))
        row = Drawer.objects.using(self.database.alias).filter(pk=_integer("drawer", drawer))
        if not row.update(cash=F("cash") + cents):
            ctx.vote_no(f"unknown drawer {drawer}")

    def _row(self, account: int) -> QuerySet[Account]:
        if database_of(_integer("account", account)) != self.database:
            raise ValueError(f"account {account} does not live in {self.database.alias}")
        return Account.objects.using(self.database.alias).filter(pk=account)

    def _vote_no(self, ctx: Context, account: int, reason: str) -> NoReturn:
        if self._row(account).exists():
            ctx.vote_no(reason)
        ctx.vote_no(f"unknown account {account}")


def _integer(name: str, value: int) -> int:
    if type(value) is not int:
        raise TypeError(f"{name} must be an integer, not {value!r}")
    return value


def _check_amount(cents: int) -> None:
    if not 0 < _integer("cents", cents) <= money.CENTS_MAX:
        raise ValueError(f"cents must be within 1..{money.CENTS_MAX}, not {cents}")


for _database in DATABASES:
    _books = Books(_database)
    for _body in (
        _books.balance,
        _books.deposit,
        _books.withdraw,
        _books.transact_savings,
        _books.write_check,
        _books.close_out,
        _books.cash,
    ):
        participant(f"bank.{_database.letter}.{_body.__name__}", using=_database.alias, mode="xa")(
            _body
        )
