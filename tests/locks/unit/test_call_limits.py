"""How long a call waits for its turn."""

import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from coordination.exceptions import StoreUnavailable
from coordination.locks.client.call_limits import CallLimit
from coordination.runtime import clock
from tests.support.runtime.garbage import without_collection


def run_in_thread(limit: CallLimit, call: Callable[[int], object], **options: float) -> object:
    """Run the call outside the main thread, which takes no turn."""
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(limit.run, call, deadline_ms=50, **options).result(20)


@pytest.fixture
def busy() -> Iterator[CallLimit]:
    """Return a limit whose only turn is taken by a call that gets no answer."""
    limit, started, done = CallLimit("a", threads=1, tasks=1), threading.Event(), threading.Event()

    def hang(_deadline_ms: int) -> None:
        started.set()
        done.wait(20)

    with ThreadPoolExecutor(1) as thread:
        thread.submit(limit.run, hang, deadline_ms=20_000)
        assert started.wait(20)
        yield limit
        done.set()


def test_call_fails_unsent_if_the_store_answers_none_ahead(busy: CallLimit) -> None:
    with pytest.raises(StoreUnavailable) as raised:
        run_in_thread(busy, lambda _: pytest.fail("sent"))
    assert raised.value.applied is False


def test_answers_restart_the_deadline_only_until_the_wait_ends(busy: CallLimit) -> None:
    began = clock.monotonic()
    busy._answered_at = began + 600  # as if the store kept answering other calls

    with pytest.raises(StoreUnavailable):
        run_in_thread(busy, lambda _: pytest.fail("sent"), until=began + 0.2)
    assert clock.monotonic() - began > 0.2


def test_failed_call_frees_its_turn() -> None:
    limit = CallLimit("a", threads=1, tasks=1)
    with pytest.raises(ZeroDivisionError):
        run_in_thread(limit, lambda _: 1 / 0)
    assert run_in_thread(limit, lambda left_ms: left_ms) == 50


def test_signal_handler_that_raises_at_any_point_loses_no_turn() -> None:
    """SQLite has only two turns for new requests, so a process could soon acquire no lock."""
    limit, events_left = CallLimit("a", threads=1, tasks=1), 0

    def interrupt(*_: object) -> None:
        nonlocal events_left
        events_left -= 1
        if events_left == 0:
            raise InterruptedError

    for events in range(1, 30):  # a signal handler can run at each call and return
        events_left = events
        with without_collection(), suppress(InterruptedError):
            sys.setprofile(interrupt)
            limit.run(lambda _: None, deadline_ms=50)
            sys.setprofile(None)
        assert run_in_thread(limit, lambda _: "sent") == "sent"
