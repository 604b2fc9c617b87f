"""The deadline and the fixture type that the tests with frozen stores share."""

from collections.abc import Callable
from contextlib import AbstractContextManager

DEADLINE_S = 0.5
Freeze = Callable[[], AbstractContextManager[None]]
