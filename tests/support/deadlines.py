"""Upper limits on elapsed time, and short deadlines for the calls that must time out."""

import time
from contextlib import contextmanager
from types import SimpleNamespace

import pytest

from coordination.connections.django_db import row_waits

#: A store's deadline while calls must succeed, even on a busy machine.
GENEROUS_S = 10
#: A store's deadline while calls must time out.
SHORT_S = 0.3

_running_test = SimpleNamespace(is_alone=False)


@pytest.fixture(autouse=True)
def _allow_time_limits_if_alone(request):
    _running_test.is_alone = request.node.get_closest_marker("alone") is not None


@contextmanager
def within(limit_s, *, slack_s=0.5):
    """Assert that the block finishes within the limit plus the slack."""
    __tracebackhide__ = True
    if not _running_test.is_alone:
        pytest.fail("A time limit needs a quiet machine: mark the test `alone`, or count instead.")
    started = time.monotonic()
    yield
    took_s = time.monotonic() - started
    assert took_s < limit_s + slack_s, f"took {took_s:.2f} s, with a limit of {limit_s:g} s"


@contextmanager
def times_out(error, *, after_s):
    """Assert that the block raises `error` at its deadline, neither sooner nor much later."""
    started = time.monotonic()
    with within(after_s), pytest.raises(error):
        yield
    assert time.monotonic() - started > after_s - 0.05


@contextmanager
def short_deadline(*stores):
    """Give the stores a deadline of `SHORT_S` during the block, also inside `atomic()`."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(row_waits, "ROW_WAIT_MS", round(SHORT_S * 1000))
        for store in stores:
            patch.setattr(store, "deadline_ms", round(SHORT_S * 1000))
        yield
