"""Every change that Concord makes to the standard library's private state, apart from `logging`.

Each one corrects what a child process inherits.
"""

import atexit
import sys
import threading
import weakref
from importlib.machinery import ModuleSpec


def hide_main_script() -> None:
    """Keep a spawned child from running the main script, which may lack a `__main__` guard."""
    sys.modules["__main__"].__spec__ = ModuleSpec("__main__", None)


def skip_existing_finalizers_at_exit() -> None:
    """Keep the `weakref.finalize` callbacks that exist now from running when the process exits."""
    for finalizer in list(weakref.finalize._registry):  # type: ignore[attr-defined]
        finalizer.atexit = False


def clear_child_processes() -> None:
    """Empty the set of processes that `multiprocessing` ends or joins at exit."""
    import multiprocessing.process  # only processes that fork should pay for this import

    multiprocessing.process._children.clear()  # type: ignore[attr-defined]


def clear_exit_handlers() -> None:
    """Unregister every `atexit` handler."""
    atexit._clear()


def register_current_thread(thread: threading.Thread) -> None:
    """Put a greenlet's thread back in `threading`'s table, from which a fork has removed it.

    `Thread` expects to find itself there when it ends.
    """
    threading._active[threading.get_ident()] = thread  # type: ignore[attr-defined]
