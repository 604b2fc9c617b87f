"""Interrupts a call at every point at which a signal handler can raise or a task be cancelled."""

import asyncio
import os
import sys
from itertools import count
from pathlib import Path

from tests.support.runtime.garbage import without_collection


class Interrupted(BaseException):
    """Stands for an exception from a signal handler."""


def interruptions(call, *packages):
    """Run `call` repeatedly, and yield after each run that was interrupted one point later.

    The points are in `packages`: the start of each function, and the return of each built-in one.
    No Python code can guard against an exception at the start of `__exit__`.
    """
    folders = tuple(f"{Path(each.__file__).parent}{os.sep}" for each in packages)
    errors = []  # their tracebacks keep finalizers from cleaning up
    for point in count():
        points = count()

        def profile(frame, event, _argument, point=point, points=points):
            is_inside = frame.f_code.co_filename.startswith(folders)
            if is_inside and _is_point(frame, event) and next(points) == point:
                raise Interrupted

        try:
            _call_with_profiler(call, profile)
        except Interrupted as error:
            errors.append(error)
        else:
            assert point > 3
            return
        yield errors[-1]


@without_collection()
def _call_with_profiler(call, profile):
    try:
        sys.setprofile(profile)
        call()
    finally:
        sys.setprofile(None)


def _is_point(frame, event):
    if event != "call":
        return event == "c_return"
    # No handler runs when a generator resumes in `yield from`, as the argument of RESUME tells.
    is_delegating = frame.f_code.co_code[frame.f_lasti + 1] & 2
    return not is_delegating and frame.f_code.co_name != "__exit__"


async def cancel_until_done(task):
    """Cancel the task at every turn of the event loop, so also during its clean-up."""
    while not task.done():
        task.cancel()
        await asyncio.sleep(0)
    assert task.cancelled()
