"""Amounts of the bank, in integer cents."""

OPENING_SAVINGS = 50_000
OPENING_CHECKING = 50_000
OPENING = OPENING_SAVINGS + OPENING_CHECKING
"""The opening balance of an account. The conserved total is this times the number of accounts."""

OVERDRAFT_FEE = 100
OVERDRAFT_LIMIT = 10_000
"""How far checking may go below zero by checks and their fees."""

DEPOSIT_MAX = 20_000
PAYMENT_MAX = 5_000
"""The largest amounts that the mix generates. Deposits are larger, because otherwise accounts
emptied by an amalgamate would stay empty and most payments would abort.
"""

CENTS_MAX = 2**53 - 1
"""The largest amount a participant accepts, Concord's bound for stored integers."""


def in_units(cents: int) -> str:
    """Format cents with thousands separators: `-1234` becomes "-12.34"."""
    sign = "-" if cents < 0 else ""
    return f"{sign}{abs(cents) // 100:,}.{abs(cents) % 100:02}"
