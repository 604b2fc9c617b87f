"""How a step of the workload is declared, and what it returns."""

from collections.abc import Callable, Collection
from enum import IntEnum, auto
from typing import NamedTuple


class Phase(IntEnum):
    """The tasks of one phase run at the same time, and end before the next phase begins."""

    ALONE = auto()
    """Each of its steps waits for its own tasks, so that no other task is in the broker."""
    SHORT = auto()
    QUEUED = auto()
    LIMITED = auto()
    LONG = auto()


class Expected(NamedTuple):
    """What plain Celery does with one task. An exception is given by its class's name."""

    state: str = "SUCCESS"
    result: object = None
    starts: int = 1
    inline_errbacks: int = 0
    effects: int = 0


class Step(NamedTuple):
    function: Callable[..., dict[str, Expected]]
    phase: Phase
    pools: Collection[str] | None


STEPS = {}


def step(phase=Phase.SHORT, *, pools=None):
    """Add a function to the workload. It sends tasks, and returns what it expects for each key.

    A step of the phase SHORT must not wait. It runs twice, outside and inside a transaction, and
    its argument is a prefix for its keys. `pools` lists those in which Celery has the feature.
    """

    def add(function):
        STEPS[function.__name__] = Step(function, phase, pools)
        return function

    return add


def succeeds(result, **others):
    return Expected("SUCCESS", result, **others)


def fails(error, **others):
    return Expected("FAILURE", error, **others)
