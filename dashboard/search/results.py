"""Defines a result of the dashboard's search, and ranks results by how well they match."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any

from coordination.translatable import Text


@dataclass(frozen=True, slots=True, kw_only=True)
class SearchResult:
    """A page or an object that a search found."""

    kind: Text
    icon: str
    name: Text
    url: str
    detail: Text = ""
    exact: bool = False
    """Whether the search text equals the result's whole name or id."""

    def to_json(self) -> dict[str, Any]:
        """Return the result as JSON-serializable data for the dashboard's command palette."""
        return {name: getattr(self, name) for name in ("kind", "icon", "name", "url", "detail")}


def rank_results(results: Iterable[SearchResult], text: str) -> list[SearchResult]:
    """Put exact matches first, then names that start with the text. Otherwise keep the order."""
    start = text.casefold()
    return sorted(
        results, key=lambda each: (not each.exact, not each.name.casefold().startswith(start))
    )
