"""Matches what a user typed to the known names, and builds "Did you mean ...?" messages."""

from collections.abc import Iterable
from difflib import get_close_matches

from coordination.kernel.urls import safe_repr


def fold_choice(value: object) -> object:
    """Return a str in lower case and without surrounding spaces, and any other value unchanged."""
    return value.strip().lower() if isinstance(value, str) else value


def nearest(name: str, known: Iterable[str]) -> str | None:
    """Return the known name closest to ``name``, ignoring case, or None if none is close."""
    by_folded = {candidate.casefold(): candidate for candidate in known}
    matches = get_close_matches(name.casefold(), by_folded, n=1, cutoff=0.6)
    return by_folded[matches[0]] if matches else None


def unknown_message(what: str, value: object, known: Iterable[str]) -> str:
    """Return "Unknown <what> '<name>'." followed by a suggestion, or by all the known names."""
    names = sorted(known)
    close = nearest(value, names) if isinstance(value, str) else None
    if close is not None:
        return f"Unknown {what} {safe_repr(value)}. Did you mean {close!r}?"
    listed = ", ".join(repr(name) for name in names) or "none"
    return f"Unknown {what} {safe_repr(value)}. Known: {listed}."
