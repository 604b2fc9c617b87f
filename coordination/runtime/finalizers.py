"""Keeps `__del__` methods from printing tracebacks while the interpreter exits."""

import sys
from collections.abc import Callable


def quiet_at_exit[T](finalizer: Callable[[T], None]) -> Callable[[T], None]:
    """Ignore the errors of a `__del__` method during the interpreter's exit.

    By then, any module may have lost its globals, including those of gevent and the drivers. The
    operating system closes whatever the finalizer could not.
    """
    is_exiting = sys.is_finalizing  # the global `sys` will be gone too

    def finalize(instance: T) -> None:
        try:
            finalizer(instance)
        except Exception:
            if not is_exiting():
                raise

    return finalize
