"""Runs the clean-up of Python's exit in a forked child, which must end with `os._exit`."""

import atexit
import logging
import multiprocessing.util
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from coordination.runtime.children import log_handlers, telemetry
from coordination.runtime.patches import python_patches

THREADS_EXIT_S: Final = 3.0
"""How long the threads that handlers have left running may delay the exit handlers."""

_are_shared = False


def share_with_children() -> None:
    """Let children run this process's `atexit` handlers, which flush what a child has buffered.

    Only a worker does so. Any other program may go on after its consumer, and still need what its
    handlers would delete.
    """
    global _are_shared  # noqa: PLW0603 - the state of the process
    _are_shared = True


def disown_inherited() -> None:
    """Keep this child's exit from deleting the parent's temporary files or ending its processes."""
    python_patches.skip_existing_finalizers_at_exit()
    python_patches.clear_child_processes()
    multiprocessing.util._run_after_forkers()  # type: ignore[attr-defined]


@contextmanager
def run_afterwards() -> Iterator[None]:
    """Flush logs and telemetry after the block, which is the whole work of a pool's child."""
    disown_inherited()
    if not _are_shared:
        python_patches.clear_exit_handlers()
        atexit.register(logging.shutdown)
        atexit.register(multiprocessing.util._exit_function)  # type: ignore[attr-defined]
        atexit.register(telemetry.flush)
    yield
    joiner = threading.Thread(target=_join_threads, name="concord-exit", daemon=True)
    joiner.start()
    joiner.join(THREADS_EXIT_S)
    log_handlers.drain_listeners()
    atexit._run_exitfuncs()
    log_handlers.drain_listeners()


def _join_threads() -> None:
    for stop_executors in reversed(threading._threading_atexits):  # type: ignore[attr-defined]
        stop_executors()
    for thread in threading.enumerate():
        if not thread.daemon and thread is not threading.main_thread():
            thread.join()
