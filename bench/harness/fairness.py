"""A measure of how evenly work was shared."""

from collections.abc import Sequence


def jain(shares: Sequence[float]) -> float:
    """Return Jain's fairness index: 1 if all n shares are equal, 1/n if one has everything."""
    squares = sum(each * each for each in shares)
    return sum(shares) ** 2 / (len(shares) * squares) if squares else 0.0
