"""The deadline, the fixture type and the marks that the tests with frozen stores share."""

from collections.abc import Callable
from contextlib import AbstractContextManager

import pytest

DEADLINE_S = 0.5
Freeze = Callable[[], AbstractContextManager[None]]


def soak_except(usual, cases):
    """Return `cases` as parameters, of which only `usual` runs without `--soak`."""
    return [pytest.param(case, marks=() if case == usual else pytest.mark.soak) for case in cases]
