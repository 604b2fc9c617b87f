"""How long a call waits for its turn."""

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from coordination.exceptions import StoreUnavailable
from coordination.locks.client.call_limits import CallLimit
from coordination.runtime import clock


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
        busy.run(lambda _: pytest.fail("sent"), deadline_ms=50)
    assert raised.value.applied is False


def test_answers_restart_the_deadline_only_until_the_wait_ends(busy: CallLimit) -> None:
    began = clock.monotonic()
    busy._answered_at = began + 60  # as if the store kept answering other calls

    with pytest.raises(StoreUnavailable):
        busy.run(lambda _: pytest.fail("sent"), deadline_ms=50, until=began + 0.2)
    assert 0.2 < clock.monotonic() - began < 60


def test_failed_call_frees_its_turn() -> None:
    limit = CallLimit("a", threads=1, tasks=1)
    with pytest.raises(ZeroDivisionError):
        limit.run(lambda _: 1 / 0, deadline_ms=50)
    assert limit.run(lambda left_ms: left_ms, deadline_ms=50) == 50
