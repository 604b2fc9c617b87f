"""Every change that Concord makes to the standard library's private state, apart from `logging`.

Most of them correct what a child process inherits.
"""

import atexit
import importlib
import sys
import threading
import weakref
from collections.abc import Callable
from importlib.machinery import ModuleSpec
from typing import Any


def after_import(name: str, callback: Callable[[Any], None]) -> None:
    """Call `callback` with the module `name`: now if it is imported, or else as soon as it is."""
    if name in sys.modules:
        callback(importlib.import_module(name))  # which waits for another thread's import
    else:
        sys.meta_path.insert(0, _ImportWatcher(name, callback))


def is_gathered(task: Any) -> bool:
    """Return whether `asyncio.gather()` has been given the task, which only its callback shows."""
    names = (getattr(callback, "__qualname__", "") for callback, _ in task._callbacks or ())
    return any(name.startswith("gather.") for name in names)


def is_awaited(task: Any) -> bool:
    """Return whether a task awaits this one, directly or through `gather()`, `shield()` or so."""
    return bool(task._asyncio_awaited_by)


def after_wrapping_future(note: Callable[[Any, Any], None]) -> None:
    """Call `note(future of the thread, future of asyncio)` whenever asyncio is to await a thread.

    Every event loop and executor comes here, also uvloop and asgiref's own.
    """
    import asyncio
    from concurrent.futures import Future

    futures: Any = asyncio.futures
    original = futures._chain_future

    def chain_future(source: Any, destination: Any) -> None:
        original(source, destination)
        if isinstance(source, Future):
            note(source, destination)

    futures._chain_future = chain_future


class _ImportWatcher:
    """Lets Python's other finders find one module, and wraps the loader that they choose."""

    def __init__(self, name: str, callback: Callable[[Any], None]) -> None:
        self._name = name
        self._callback = callback
        self._is_searching = False
        """Another finder may ask this one in turn. Python's import lock guards the flag."""

    def find_spec(self, name: str, path: Any, target: Any = None) -> ModuleSpec | None:
        if name != self._name or self._is_searching:
            return None
        later = sys.meta_path[sys.meta_path.index(self) + 1 :]
        # Python tolerates finders that have only the old `find_module`.
        finders = [finder for finder in later if hasattr(finder, "find_spec")]
        try:
            self._is_searching = True
            for finder in finders:
                spec: Any = finder.find_spec(name, path, target)
                if spec is not None:
                    spec.loader = _NotifyingLoader(spec.loader, self._callback)
                    return spec  # type: ignore[no-any-return]
        finally:
            self._is_searching = False
        return None


class _NotifyingLoader:
    """Behaves like `loader`, and passes the loaded module to `callback`."""

    def __init__(self, loader: Any, callback: Callable[[Any], None]) -> None:
        self._loader = loader
        self._callback = callback

    def __getattr__(self, name: str) -> Any:
        return getattr(self._loader, name)

    def exec_module(self, module: Any) -> None:
        self._loader.exec_module(module)
        self._callback(module)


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
