"""Settings and strategies for the property tests of Concord's parsers."""

import os
import sys

import hypothesis
from hypothesis import strategies as st

SOAK_FACTOR = 100


def seeded(examples=200):
    """Decorate a Hypothesis test so that it tries the same inputs in every run.

    With `--soak` it tries `SOAK_FACTOR` times as many. `PROPERTY_SEED` selects other inputs.
    """
    count = examples * (SOAK_FACTOR if "--soak" in sys.argv else 1)
    settings = hypothesis.settings(
        max_examples=count, database=None, suppress_health_check=list(hypothesis.HealthCheck)
    )
    seed = hypothesis.seed(int(os.environ.get("PROPERTY_SEED", "0")))
    return lambda test: seed(settings(test))


def texts(*fragments, max_size=8):
    """Return a strategy for text that mixes a grammar's `fragments` with arbitrary characters."""
    pieces = st.sampled_from(fragments) | st.text(st.characters(exclude_categories=()), max_size=3)
    return st.lists(pieces, max_size=max_size).map("".join)


def json_values(strings=None):
    """Return a strategy for nested JSON values whose keys and strings come from `strings`."""
    strings = st.text(max_size=8) if strings is None else strings
    scalars = st.none() | st.booleans() | st.integers() | st.floats() | strings
    return st.recursive(
        scalars,
        lambda inner: st.lists(inner, max_size=3) | st.dictionaries(strings, inner, max_size=3),
        max_leaves=6,
    )
