"""An assertion that a call meets its deadline."""

import time
from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def within(deadline_s: float) -> Iterator[None]:
    """Assert that the block finishes at most half a second after the deadline."""
    begun = time.monotonic()
    yield
    assert time.monotonic() - begun < deadline_s + 0.5
