"""Maps each account to one of the bank's two databases."""

from dataclasses import dataclass

from django.conf import settings


@dataclass(frozen=True, slots=True, kw_only=True)
class BankDatabase:
    """One of the bank's databases: its letter in participant names, and its Django alias."""

    letter: str
    alias: str


DATABASES = (BankDatabase(letter="a", alias="bank_a"), BankDatabase(letter="b", alias="bank_b"))
ALIASES = tuple(database.alias for database in DATABASES)
DRAWERS = 16
"""Cash drawers per database. There are several, so that cash is not a hot row."""


def database_of(account: int) -> BankDatabase:
    """Return the account's database: `bank_a` for even numbers and `bank_b` for odd ones."""
    return DATABASES[account % 2]


def atomic_spans_both() -> bool:
    """Return whether a plain `atomic()` covers both databases."""
    return {"default", *ALIASES} <= set(settings.COORDINATION.get("ATOMIC_DATABASES", ()))


def other_database(database: BankDatabase) -> BankDatabase:
    """Return the other one of the two databases."""
    return DATABASES[1] if database == DATABASES[0] else DATABASES[0]
