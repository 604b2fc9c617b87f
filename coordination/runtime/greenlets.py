"""Support for `gevent.monkey.patch_all()` after Concord was imported, as in gunicorn --preload."""

import sys
from contextlib import ExitStack
from importlib import import_module
from typing import Any

from django.apps import apps

from coordination.runtime import hooks, threads

_patching: list[ExitStack] = []
"""The pause that lasts from the start of `patch_all` to its end."""


def install() -> None:
    """Subscribe to gevent's events, without importing gevent."""
    try:
        events = import_module("zope.event")
    except ImportError:  # gevent depends on it, so gevent is not installed either
        return
    events.subscribers.append(_on_event)


def _on_event(event: Any) -> None:
    name = type(event).__name__
    if name == "GeventWillPatchAllEvent":
        if event.will_patch_module("thread") and not threads.uses_greenlets():
            _resolve_uninstalled_admin_site()
            # A native thread cannot share gevent's sockets, so not even a session may stay open.
            _patching.append(pause := ExitStack())
            pause.enter_context(threads.paused(keep_sessions=False))
    elif name == "GeventDidPatchAllEvent" and _patching:
        with _patching.pop():
            hooks.run("after_patch")


def _resolve_uninstalled_admin_site() -> None:
    """Keep `patch_all`, which evaluates every lazy object, from failing on `admin.site`.

    django-tasks imports the admin also in a project that has not installed it.
    """
    admin = sys.modules.get("django.contrib.admin")
    if admin is not None and apps.ready and not apps.is_installed("django.contrib.admin"):
        admin.site._wrapped = admin.AdminSite()
