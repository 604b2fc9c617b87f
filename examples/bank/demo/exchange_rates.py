"""Exchange rates in a cache: one thread updates them, and all readers use their local copies."""

import random

from django.core.cache import caches

START = {"EUR": 0.92, "GBP": 0.79, "JPY": 151.4, "CHF": 0.88}
"""The initial value of one dollar in each currency."""
QUOTES = 120
MOVE = 0.0004


def rate(currency: str) -> float:
    """Return the current value of one dollar in a currency."""
    known: float = caches["rates"].get(currency, START[currency])
    return known


def update_rate(rng: random.Random) -> None:
    """Change one random rate slightly."""
    currency = rng.choice(list(START))
    caches["rates"].set(currency, round(rate(currency) * (1 + rng.gauss(0, MOVE)), 4))


def quote(_clerk: str, rng: random.Random) -> None:
    """Convert several amounts, to generate cache reads."""
    sum(rng.uniform(1, 500) * rate(rng.choice(list(START))) for _ in range(QUOTES))
