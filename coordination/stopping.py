"""Being told to stop: an event, which signals set where a process works for itself."""

from __future__ import annotations

import os
import queue
import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import FrameType
from typing import Any

SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)
"""The last one comes when the terminal is closed, unless `nohup` has it ignored."""
LOOK_S = 1.0
"""How often the main thread looks for a signal that the system gave to another thread."""


@contextmanager
def told_to_stop(stop: threading.Event | None = None) -> Iterator[threading.Event]:
    """`stop`, or in a main thread that was given none one that the signals set.

    Python handles signals in the main thread alone, and a signal that another thread was given does
    not wake it: there wait for no longer than LOOK_S at once, or with `wait_for_word`.
    """
    if stop is not None or threading.current_thread() is not threading.main_thread():
        yield stop or threading.Event()
        return
    told = threading.Event()
    signalled: queue.SimpleQueue[bool] = queue.SimpleQueue()

    process = os.getpid()

    def leave(number: int, _frame: FrameType | None) -> None:
        if os.getpid() != process:
            # In a child that was forked meanwhile nobody listens: it is as before.
            signal.signal(number, before[signal.Signals(number)])
            signal.raise_signal(number)
            return
        # Not `told.set()`: it waits for ever if it interrupts this thread's own look at `told`.
        signalled.put(True)

    def tell() -> None:
        if signalled.get():
            told.set()

    teller = threading.Thread(target=tell, name="concord-signals", daemon=True)
    teller.start()
    before: dict[signal.Signals, Any] = {
        each: signal.signal(each, leave)
        for each in SIGNALS
        if each is not signal.SIGHUP or signal.getsignal(each) is signal.SIG_DFL
    }
    try:
        yield told
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)
        signalled.put(False)
        teller.join()


@contextmanager
def alongside(run: Callable[[], object], *, name: str, over: threading.Event) -> Iterator[None]:
    """Have a thread run this during the block; `over` tells it to end, which is waited for."""
    thread = threading.Thread(target=run, name=name, daemon=True)
    thread.start()
    try:
        yield
    finally:
        over.set()
        thread.join()


def wait_for_word(told: threading.Event, meanwhile: Callable[[], object] = lambda: None) -> None:
    """Wait until it is set, also by a signal that came while this process was stopped.

    `meanwhile` is called at every look.
    """
    while not told.wait(LOOK_S):
        meanwhile()
