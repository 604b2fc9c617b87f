"""Returns the user names under which manual actions are recorded."""

from typing import Any


def username(user: Any) -> str:
    """Return the user's USERNAME_FIELD as text, or the primary key if that field is empty."""
    return _text(user.get_username()) or str(user.pk)


def _text(value: object) -> str:
    return "" if value is None else str(value)
