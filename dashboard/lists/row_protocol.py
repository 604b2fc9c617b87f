"""The interface that a row needs in order to appear in a list."""

from __future__ import annotations

from typing import Any, Protocol

from .filters import FilterTerm


class ListRow(Protocol):
    """A row that a live list can hold."""

    @property
    def id(self) -> str:
        """The row's unique id within its list."""

    @property
    def version(self) -> int:
        """A number that only increases, so that an outdated copy of the row can be recognized."""

    @property
    def fingerprint(self) -> object:
        """A value that changes whenever the displayed row changes."""

    @property
    def sort_key(self) -> tuple[Any, ...]:
        """The sort key. Its last element is the id."""

    def matches_term(self, term: FilterTerm, now_ms: int) -> bool:
        """Return whether the row matches a filter term, ignoring the term's negation."""

    def to_json(self) -> dict[str, Any]:
        """Return the row as the list page receives it."""
