"""The advice for a PostgreSQL server that allows too few prepared transactions."""

from typing import Final

PREPARED_MIN: Final = 64
ENABLE_PREPARE: Final = (
    f"Run `ALTER SYSTEM SET max_prepared_transactions = {PREPARED_MIN};` as a superuser, and "
    "restart PostgreSQL."
)
_DISABLED: Final = "prepared transactions are disabled"


def with_prepare_advice(reason: str) -> str:
    """Add the fix after PostgreSQL's refusal to prepare, whose SQLSTATE has other causes too."""
    return reason.replace(_DISABLED, f"{_DISABLED}. {ENABLE_PREPARE}")
