"""The bank's business rules, which `transfers` and `participants` share.

Each change is one UPDATE whose WHERE clause holds the rule, so there is no race between check and
change. The reason is queried only if no row matched. All amounts are integer cents.
"""

from typing import NoReturn

from django.db.models import Case, F, QuerySet, Value, When

from examples.bank import money
from examples.bank.databases import BankDatabase, database_of
from examples.bank.models import Account, Drawer


class DeclinedError(Exception):
    """The balances do not allow the operation."""


class Books:
    """The accounts of one database.

    Each method raises TypeError or ValueError for invalid arguments before it queries the
    database, and DeclinedError if the balances do not allow the operation.
    """

    def __init__(self, database: BankDatabase) -> None:
        self.database = database

    def balance(self, account: int) -> None:
        """Read both balances."""
        if self._row(account).values_list("savings", "checking").first() is None:
            raise DeclinedError(f"unknown account {account}")

    def lock(self, account: int) -> Account:
        """Return the account, which stays locked until the transaction ends."""
        row = self._row(account).select_for_update().first()
        if row is None:
            raise DeclinedError(f"unknown account {account}")
        return row

    def deposit(self, account: int, cents: int) -> None:
        """Add `cents` to checking."""
        _check_amount(cents)
        if not self._row(account).update(checking=F("checking") + cents):
            raise DeclinedError(f"unknown account {account}")

    def withdraw(self, account: int, cents: int) -> None:
        """Subtract `cents` from checking if the balance covers it."""
        _check_amount(cents)
        row = self._row(account).filter(checking__gte=cents)
        if not row.update(checking=F("checking") - cents):
            self._decline(account, "insufficient funds")

    def transact_savings(self, account: int, cents: int) -> None:
        """Add `cents`, of either sign, to savings, which stay at zero or above."""
        _check_amount(abs(_integer("cents", cents)))
        row = self._row(account).filter(savings__gte=-cents)
        if not row.update(savings=F("savings") + cents):
            self._decline(account, "insufficient funds")

    def write_check(self, account: int, cents: int) -> None:
        """Subtract `cents` from checking, plus a fee if savings and checking do not cover it."""
        _check_amount(cents)
        fee = Case(
            When(savings__lt=Value(cents) - F("checking"), then=Value(money.OVERDRAFT_FEE)),
            default=Value(0),
        )
        row = self._row(account).filter(checking__gte=fee + (cents - money.OVERDRAFT_LIMIT))
        if not row.update(checking=F("checking") - cents - fee, fees=F("fees") + fee):
            self._decline(account, "insufficient funds")

    def close_out(self, account: int, savings: int, checking: int) -> None:
        """Empty both balances if they are still as the caller read them."""
        if _integer("savings", savings) + _integer("checking", checking) <= 0:
            raise DeclinedError("insufficient funds")
        row = self._row(account).filter(savings=savings, checking=checking)
        if not row.update(savings=0, checking=0):
            self._decline(account, "balance has moved")

    def cash(self, drawer: int, cents: int) -> None:
        """Add `cents`, of either sign, to a cash drawer."""
        _check_amount(abs(_integer("cents", cents)))
        row = Drawer.objects.using(self.database.alias).filter(pk=_integer("drawer", drawer))
        if not row.update(cash=F("cash") + cents):
            raise DeclinedError(f"unknown drawer {drawer}")

    def _row(self, account: int) -> QuerySet[Account]:
        if database_of(_integer("account", account)) != self.database:
            raise ValueError(f"account {account} does not live in {self.database.alias}")
        return Account.objects.using(self.database.alias).filter(pk=account)

    def _decline(self, account: int, reason: str) -> NoReturn:
        if self._row(account).exists():
            raise DeclinedError(reason)
        raise DeclinedError(f"unknown account {account}")


def _integer(name: str, value: int) -> int:
    if type(value) is not int:
        raise TypeError(f"{name} must be an integer, not {value!r}")
    return value


def _check_amount(cents: int) -> None:
    if not 0 < _integer("cents", cents) <= money.CENTS_MAX:
        raise ValueError(f"cents must be within 1..{money.CENTS_MAX}, not {cents}")
