"""`outlast_outage` repeats a call only while time can cure its error."""

import threading
from itertools import count
from types import SimpleNamespace

import pytest
from django.db import DataError, OperationalError

from coordination.connections import database_waits
from coordination.connections.database_waits import outlast_outage

DOWN = OperationalError("the server is down")


@pytest.fixture(autouse=True)
def _short_pauses(monkeypatch):
    monkeypatch.setattr(database_waits, "PAUSE_S", 0)


def replying(replies):
    """Return a call that removes the first reply, and raises it if it is an exception."""

    def call():
        if isinstance(reply := replies.pop(0), Exception):
            raise reply
        return reply

    return call


def test_call_is_repeated_until_it_succeeds_with_one_warning(caplog):
    failures = []

    result = outlast_outage(replying([DOWN, DOWN, 7]), waiter="A", on_failure=failures.append)

    assert (result, failures) == (7, [DOWN, DOWN])
    assert caplog.messages == ["A waits for the database: the server is down"]


@pytest.mark.parametrize("error", [DataError(), ZeroDivisionError()])
def test_permanent_error_is_raised_at_once(error):
    with pytest.raises(type(error)):
        outlast_outage(replying([error, 7]), waiter="A")


def test_stop_ends_the_pause(monkeypatch):
    monkeypatch.setattr(database_waits, "PAUSE_S", 3600)
    stop = threading.Event()

    with pytest.raises(OperationalError):
        outlast_outage(replying([DOWN, 7]), waiter="A", stop=stop, on_failure=lambda _: stop.set())


def test_stopped_caller_tries_once_and_announces_no_wait(caplog):
    stop = threading.Event()
    stop.set()

    with pytest.raises(OperationalError):
        outlast_outage(replying([DOWN, 7]), waiter="A", stop=stop)

    assert not caplog.messages


def test_last_error_is_raised_after_the_timeout(monkeypatch):
    monkeypatch.setattr(database_waits, "clock", SimpleNamespace(monotonic=count().__next__))
    replies = [DOWN] * 9

    with pytest.raises(OperationalError):
        outlast_outage(replying(replies), waiter="A", timeout_s=2.5)

    assert len(replies) == 9 - 3


def test_caller_chooses_the_errors_and_masks_them(caplog):
    call = replying([KeyError("secret"), DOWN, 7])

    with pytest.raises(OperationalError):
        outlast_outage(
            call,
            waiter="A",
            may_repeat=lambda error: isinstance(error, KeyError),
            mask=lambda _: "hidden",
        )

    assert caplog.messages == ["A waits for the database: hidden"]
