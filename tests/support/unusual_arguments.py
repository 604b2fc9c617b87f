"""Names and values that are valid but hard to store, for the tests of every primitive."""

import secrets
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from uuid import UUID

TYPED = {
    "at": [
        datetime(2026, 3, 1, 12, 30, 5, 123, tzinfo=timezone(timedelta(hours=5, minutes=30))),
        datetime(2026, 3, 1),  # noqa: DTZ001
    ],
    "day": date(2026, 3, 1),
    "id": UUID(int=7),
    "lines": [{"note": "plain", "price": Decimal("1.50")}, None],
    "opens": time(9, 0, tzinfo=UTC),
}
"""One value of each type that is restored. The keys are sorted, so that `repr` can compare it."""

LOOKALIKES = [
    {"__type__": "decimal", "__value__": "1.5"},
    {"concord.format": 2**53 - 1, "types": "decimal", "value": "1.5"},
    {"concord.format": str(2**53 + 1), "types": "decimal", "value": "1.5"},
]
"""Plain dicts that resemble the type markers of kombu and of Concord."""


def unusual_names() -> list[str]:
    """Return new names with spaces, `?` and brackets, which naive parsing would confuse."""
    base = f"t{secrets.token_hex(4)}"
    suffixes = ("", " 1", " 1 2", "  1", " (final) é.txt", "/[::1]:80/a b?x=1&y=%20#top")
    return [base + suffix for suffix in suffixes]
