"""Finds out whether a function is a receiver of one of Django's signals.

Django keeps no list of its signals, so importing this module starts one. Only `@locked` imports it.
"""

import weakref
from functools import partial

from django.apps import apps
from django.dispatch import Signal

from coordination.connections.django_db import patches

_signals: dict[int, weakref.ref[Signal]] = {}


def is_receiver(function: object) -> bool:
    """Return whether `function` is connected to a signal, or will be once its sender is loaded."""
    return _is_connected(function) or _waits_for_sender(function)


def _is_connected(function: object) -> bool:
    signals = filter(None, (reference() for reference in list(_signals.values())))
    return any(
        (receiver() if isinstance(receiver, weakref.ref) else receiver) is function
        for signal in signals
        for _, receiver, *_ in signal.receivers
    )


def _waits_for_sender(function: object) -> bool:
    pending = [each for waiting in list(apps._pending_operations.values()) for each in waiting]
    calls = (getattr(each, "func", None) for each in pending)
    return any(
        isinstance(call, partial)
        and getattr(call.func, "__name__", None) == "connect"
        and any(argument is function for argument in call.args)
        for call in calls
    )


def _note(signal: Signal) -> None:
    key = id(signal)
    if key not in _signals:
        _signals[key] = weakref.ref(signal, lambda _: _signals.pop(key, None))


patches.before_signal_connect(_note)
