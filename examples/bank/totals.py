"""The bank's conserved total: the actual amount, the expected amount, and the amount in flight.

Each database is summed in one statement, so in one snapshot, but the two snapshots are separate. A
transaction that is applied in only one database, or between the two reads, makes the sums differ by
the amount it moves. That difference is `BankTotal.in_flight`, and under load it is not a loss.
`settled_total` waits until no transaction is in flight, and then it must be zero.
"""

import time
from dataclasses import dataclass

from django.db import connections

from examples.bank import money
from examples.bank.databases import ALIASES

POLL_S = 0.05

_SUMS = """
SELECT count(*),
       coalesce(sum(savings), 0)::bigint,
       coalesce(sum(checking), 0)::bigint,
       coalesce(sum(fees), 0)::bigint,
       (SELECT coalesce(sum(cash), 0)::bigint FROM bank_drawer)
  FROM bank_account
"""

_PREPARED = """
SELECT count(*) FROM pg_prepared_xacts
 WHERE database = current_database() AND gid ~ '^c[cd]:'
"""


class NotSettledError(Exception):
    """Transactions of the bank were still in flight when the wait timed out."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DatabaseSum:
    """What one database holds, in cents, as of one snapshot."""

    alias: str
    accounts: int
    savings: int
    checking: int
    fees: int
    cash: int

    @property
    def cents(self) -> int:
        return self.savings + self.checking + self.fees + self.cash


@dataclass(frozen=True, slots=True, kw_only=True)
class BankTotal:
    """What all databases hold together, in cents."""

    sums: tuple[DatabaseSum, ...]

    @property
    def cents(self) -> int:
        return sum(part.cents for part in self.sums)

    @property
    def expected(self) -> int:
        """The sum of the opening balances, which equals the total when nothing is in flight."""
        return sum(part.accounts for part in self.sums) * money.OPENING

    @property
    def in_flight(self) -> int:
        """Money that has left one database but not reached the other; negative if counted twice."""
        return self.expected - self.cents

    @property
    def conserved(self) -> bool:
        return self.in_flight == 0


def total() -> BankTotal:
    """Read the sum of each database, one snapshot each, one after the other."""
    return BankTotal(sums=tuple(_read_sum(alias) for alias in ALIASES))


def settled_total(*, wait: float = 10) -> BankTotal:
    """Read the total when no transaction is in flight. The load must have stopped.

    A transaction applied in only one database is still prepared in the other. So a reading is valid
    if no branch was prepared before or after it, and no balance changed in between.

    Raises:
        NotSettledError: branches stayed prepared, or balances kept changing, for `wait` seconds.
    """
    give_up_at = time.monotonic() + wait
    before = None
    while True:
        prepared = sum(count_prepared(alias) for alias in ALIASES)
        now = total()
        if prepared == 0 and now == before:
            return now
        if time.monotonic() >= give_up_at:
            raise NotSettledError(
                f"after {wait} s: {prepared} prepared branches, total {now.cents}"
            )
        before = now if prepared == 0 else None
        time.sleep(POLL_S)


def count_prepared(alias: str) -> int:
    """Return the number of prepared Concord branches in one database."""
    (count,) = _fetch_row(alias, _PREPARED)
    return count


def _read_sum(alias: str) -> DatabaseSum:
    accounts, savings, checking, fees, cash = _fetch_row(alias, _SUMS)
    return DatabaseSum(
        alias=alias, accounts=accounts, savings=savings, checking=checking, fees=fees, cash=cash
    )


def _fetch_row(alias: str, statement: str) -> tuple[int, ...]:
    with connections[alias].cursor() as cursor:
        cursor.execute(statement)
        return tuple(cursor.fetchone())
