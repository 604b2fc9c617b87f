"""Keeps the errors of an operation with several steps truthful."""

from collections.abc import Iterator
from contextlib import contextmanager

from coordination.exceptions import CoordinationError, OutcomeUnknown


@contextmanager
def after_write(done: str, *, has_written: bool = True) -> Iterator[None]:
    """Run a later step of an operation, whose errors cannot claim that nothing was changed.

    They become OutcomeUnknown, with a message that starts with `done`.
    """
    try:
        yield
    except CoordinationError as error:
        if not has_written or error.applied is not False:
            raise
        raise OutcomeUnknown(f"{done}: {error}", store=error.store, reason=error.reason) from error
