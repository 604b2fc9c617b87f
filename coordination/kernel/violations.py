"""Defines the record of a violated Concord guarantee, as found by checking recorded events."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Any


@dataclass(frozen=True, slots=True, kw_only=True)
class Finding:
    """One violation of a guarantee, found in an object's recorded events, with its evidence."""

    key: str
    """The key of the lock, counter or other object in which the violation was found."""
    ordinal: int
    """The number of this violation among those of the same object, starting at 1."""
    kind: StrEnum
    sentence: str
    """A one-line summary of the violation.

    The field name `sentence` is also used as a database column and a JSON key.
    """
    evidence: Mapping[str, Any]

    def as_json(self) -> dict[str, Any]:
        """Return the finding as a JSON-compatible dict for display, without its `ordinal` field."""
        return {
            "key": self.key,
            "kind": self.kind.value,
            "sentence": self.sentence,
            "evidence": dict(self.evidence),
        }
