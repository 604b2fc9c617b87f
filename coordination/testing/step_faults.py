"""Makes a participant's step fail just before or after its own code, for the contract tests."""

import functools
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from typing import Any

from coordination.testing import child_processes
from coordination.transactions.participants import registry
from coordination.transactions.participants.registry import Participant

Fault = Callable[[Callable[[], Any]], None]
"""Runs in place of a step's code, which it receives as its argument."""


class AttemptLost(BaseException):
    """Ends an attempt without a vote. No `retry_on` covers it, so the test chooses what follows."""


def crash(run_code: Callable[[], Any]) -> None:
    """Run the step's code, and kill the process before the step's transaction commits."""
    run_code()
    child_processes.die()


def lose_reply(run_code: Callable[[], Any]) -> None:
    """Run the step's code, and roll its transaction back. Only its outside effects remain."""
    run_code()
    raise AttemptLost


def lose_request(run_code: Callable[[], Any]) -> None:
    """Fail after Concord has started the step, and before its code has had any effect."""
    raise AttemptLost


@contextmanager
def injected(participant: Participant, step: str, fault: Fault) -> Iterator[None]:
    """Run `fault` in place of the participant's `body`, `confirm` or `cancel` during the block."""
    code = getattr(participant, step)

    @functools.wraps(code)  # the registry accepts a replacement only under the same name
    def run(*args: Any, **kwargs: Any) -> None:
        fault(functools.partial(code, *args, **kwargs))

    replacement: dict[str, Any] = {step: run}
    registry.register(replace(participant, **replacement))
    try:
        with suppress(AttemptLost):
            yield
    finally:
        registry.register(participant)
