"""Pairwise test scenarios: a small set in which every valid pair of values occurs."""

import random
from collections.abc import Callable, Mapping, Sequence
from itertools import combinations, product
from typing import Any

Scenario = dict[str, Any]
Pair = tuple[tuple[str, Any], tuple[str, Any]]


def pairwise(
    factors: Mapping[str, Sequence[Any]], valid: Callable[[Scenario], bool], *, seed: int
) -> list[Scenario]:
    """Build a covering array of strength two, greedily. The same seed gives the same result."""
    rng = random.Random(seed)
    all_scenarios = [
        dict(zip(factors, values, strict=True)) for values in product(*factors.values())
    ]
    possible = [scenario for scenario in all_scenarios if valid(scenario)]
    rng.shuffle(possible)
    uncovered = dict.fromkeys(pair for scenario in possible for pair in _pairs(scenario))
    chosen: list[Scenario] = []
    while uncovered:
        (one, value), (other, second) = next(iter(uncovered))
        candidates = [s for s in possible if s[one] == value and s[other] == second][:50]
        best = max(
            candidates, key=lambda scenario: sum(pair in uncovered for pair in _pairs(scenario))
        )
        chosen.append(best)
        for pair in _pairs(best):
            uncovered.pop(pair, None)
    return chosen


def _pairs(scenario: Scenario) -> list[Pair]:
    return list(combinations(scenario.items(), 2))
