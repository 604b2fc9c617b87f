"""Match names against patterns with `*` and `?`, in the same way in Python and PostgreSQL."""

from __future__ import annotations

import re
from collections.abc import Iterable
from functools import lru_cache


def glob_pattern(glob: str) -> str:
    """Translate a glob to a regular expression that both Python and PostgreSQL accept."""
    return "^" + re.escape(glob).replace(r"\*", ".*").replace(r"\?", ".") + "$"


def is_literal(glob: str) -> bool:
    """Return whether a glob has no wildcard, so that an index can find its one match."""
    return "*" not in glob and "?" not in glob


def matches_any_glob(name: str, globs: Iterable[str]) -> bool:
    """Return whether any of the globs matches the whole name."""
    return any(_compiled(glob).match(name) for glob in globs)


@lru_cache(maxsize=512)
def _compiled(glob: str) -> re.Pattern[str]:
    return re.compile(glob_pattern(glob))
