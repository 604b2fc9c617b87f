"""Decides which fields of a row a write-back change writes."""

from collections.abc import Mapping
from typing import Any, NamedTuple

type Fields = frozenset[str] | None
"""The names of the changed fields. None stands for the whole value, and no names for `touch()`."""

READ_MS = 600_000
"""How long `set()` compares a value with the one that its caller has read."""


class Edit(NamedTuple):
    """How the value of a `set()` differs from the value that it is based on."""

    fields: frozenset[str]
    base_number: int | None
    """The sequence number of that earlier value, or None if there is none."""


class ChangedRow(dict[str, Any]):
    """A row's whole value for `ModelSource.store`, which knows the fields to leave alone."""

    def __init__(self, value: Mapping[str, Any], changed: frozenset[str]) -> None:
        super().__init__(value)
        self._unchanged = {name: item for name, item in value.items() if name not in changed}

    def is_changed(self, name: str) -> bool:
        """Return whether the cache, or an overridden `store`, has changed the field."""
        return name not in self._unchanged or self.get(name) is not self._unchanged[name]


def differing_fields(value: Mapping[str, Any], base: object) -> frozenset[str]:
    """Return the names of the fields that `base` lacks, or has with another value."""
    if not isinstance(base, Mapping):
        return frozenset(value)
    return frozenset(
        name for name, item in value.items() if name not in base or not is_same(item, base[name])
    )


def is_same(first: object, second: object) -> bool:
    """Compare like `==`, but tell True from 1, as a JSON column does."""
    if isinstance(first, dict) and isinstance(second, dict):
        return len(first) == len(second) and not differing_fields(first, second)
    if isinstance(first, list | tuple) and isinstance(second, list | tuple):
        return len(first) == len(second) and all(map(is_same, first, second, strict=True))
    if isinstance(first, bool) != isinstance(second, bool):
        return False
    try:
        return bool(first == second)
    except ValueError, ArithmeticError:  # an array of numpy, or a signaling NaN
        return False


def union(first: Fields, second: Fields) -> Fields:
    """Return the fields that two changes of one key write together."""
    return None if first is None or second is None else first | second


def format_fields(fields: Fields) -> str | None:
    """Convert field names to the text that the journal and the dead letters store."""
    return None if fields is None else " ".join(sorted(fields))


def parse_fields(text: str | None) -> Fields:
    """Convert the result of `format_fields` back to field names."""
    return None if text is None else frozenset(text.split())
