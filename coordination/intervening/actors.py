"""The name under which the history records a user's action."""

from typing import Any


def username(user: Any) -> str:
    """Return the user's USERNAME_FIELD as text, or the primary key if that field is empty."""
    return _text(user.get_username()) or str(user.pk)


def display_name(user: Any) -> str:
    """Return `str(user)`, also where that raises TypeError.

    Django's `__str__` returns USERNAME_FIELD unconverted, and it may be a UUID or a number.
    """
    return _text(user.__str__()) or username(user)


def _text(value: object) -> str:
    return "" if value is None else str(value)
