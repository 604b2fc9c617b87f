"""Returns the user names under which manual actions are recorded and displayed."""

from typing import Any


def username(user: Any) -> str:
    """Return the user's USERNAME_FIELD as text, or the primary key if that field is empty."""
    return _text(user.get_username()) or str(user.pk)


def display_name(user: Any) -> str:
    """Return the user's name for display: the text of `__str__`, or `username(user)` if empty.

    A plain `str(user)` can raise TypeError, because Django's `__str__` returns USERNAME_FIELD
    unconverted, and that may be a UUID or a number.
    """
    return _text(user.__str__()) or username(user)


def _text(value: object) -> str:
    return "" if value is None else str(value)
