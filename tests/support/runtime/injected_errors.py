"""A fixture that injects one unexpected error into Concord's own code."""

import threading
from itertools import count

import pytest


@pytest.fixture
def fail_once(monkeypatch):
    """Make the first call of a function raise. Returns an event that a later call sets."""

    def inject(owner, attribute):
        original, calls, survived = getattr(owner, attribute), count(), threading.Event()

        def flaky(*args, **kwargs):
            if next(calls) == 0:
                raise ZeroDivisionError("unexpected")
            survived.set()
            return original(*args, **kwargs)

        monkeypatch.setattr(owner, attribute, flaky)
        return survived

    return inject
