"""Support for `gevent.monkey.patch_all()` after Concord was imported, as in gunicorn --preload."""

from contextlib import ExitStack
from importlib import import_module
from typing import Any

from coordination.runtime import hooks, threads

_patching: list[ExitStack] = []
"""Holds the context that keeps background threads stopped while `patch_all` runs."""


def install() -> None:
    """Have Concord's hooks run when gevent monkey-patches the process. Does not import gevent."""
    try:
        events = import_module("zope.event")
    except ImportError:  # gevent depends on it, so gevent is not installed either
        return
    events.subscribers.append(_on_event)


def _on_event(event: Any) -> None:
    name = type(event).__name__
    if name == "GeventWillPatchAllEvent":
        if event.will_patch_module("thread") and not threads.uses_greenlets():
            hooks.run("before_patch")
            # A native thread cannot share gevent's sockets, so not even a session may stay open.
            _patching.append(pause := ExitStack())
            pause.enter_context(threads.paused(keep_sessions=False))
    elif name == "GeventDidPatchAllEvent" and _patching:
        with _patching.pop():
            hooks.run("after_patch")
