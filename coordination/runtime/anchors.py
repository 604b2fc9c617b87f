"""Identifies running code that may go on in another thread or asyncio task.

A generator and an exit stack keep their `with` statements open, but have no context of their own.
An *anchor* identifies one of them, for as long as it lives, without keeping it alive.
"""

import asyncio
import sys
from contextlib import AsyncExitStack, ExitStack
from inspect import CO_ASYNC_GENERATOR, CO_COROUTINE, CO_GENERATOR
from types import FrameType

type Anchor = tuple[int, int]

_STACK_METHODS = frozenset(
    id(method.__code__)
    for method in (
        ExitStack.enter_context,
        ExitStack.__exit__,
        AsyncExitStack.enter_async_context,
        AsyncExitStack.__aexit__,
    )
)


def current() -> list[Anchor]:
    """Return the anchors of the generators and exit stacks that have called, innermost first."""
    anchors: list[Anchor] = []
    count_in_task = 0
    frame: FrameType | None = sys._getframe(1)
    while frame is not None:
        code = frame.f_code
        if code.co_flags & (CO_GENERATOR | CO_ASYNC_GENERATOR):
            anchors.append((id(frame), id(code)))
        elif id(code) in _STACK_METHODS:
            anchors.append((id(frame.f_locals["self"]), 0))
        if code.co_flags & (CO_COROUTINE | CO_ASYNC_GENERATOR):
            count_in_task = len(anchors)
        frame = frame.f_back
    # What has started the event loop is on the stack of all its tasks.
    return anchors if asyncio._get_running_loop() is None else anchors[:count_in_task]
