"""How acquiring a lock behaves when the store fails."""

import asyncio
from collections.abc import Callable
from contextlib import nullcontext
from types import SimpleNamespace
from typing import Any

import pytest

from coordination.connections.redis.errors import RedisReplyError, translate_reply
from coordination.exceptions import OutcomeUnknown, StoreUnavailable
from coordination.locks.client import acquisition, async_acquisition, outages
from coordination.locks.client.deadlock_detector import MonitoredWaiter, deadlock_detector
from coordination.locks.core.types import (
    AcquiredLease,
    Granted,
    LockMode,
    LockRequest,
    ReleaseResult,
    Resource,
    ResourceKind,
)
from coordination.runtime.clock import monotonic
from coordination.runtime.retry import retry_if_unknown
from coordination.runtime.wakeup import Wakeup
from tests.support.waiting import pass_time

REQUEST = LockRequest(
    resource=Resource(ResourceKind.LOCK, "a"),
    id="1",
    mode=LockMode.EXCLUSIVE,
    ttl_ms=1_000,
    owner="me",
    context="test",
    metadata="{}",
    result_ttl_ms=1_000,
)


class Failing:
    """A fake store whose `acquire` raises the given errors."""

    alias, deadline_ms = "failing", 1_000

    def __init__(self, *failures: Exception) -> None:
        self.failures = list(failures)
        self.released = 0

    def acquire(self, *_: object, **__: object) -> Any:
        raise self.failures.pop(0)

    def release(self, *_: object, **__: object) -> ReleaseResult:
        self.released += 1
        return ReleaseResult.LOST


@pytest.fixture
def taken() -> Callable[[Failing], None]:
    def take(store: Failing) -> None:
        acquisition.acquire(store, REQUEST, wait_s=0)  # type: ignore[arg-type]

    return take


def test_outcome_stays_unknown_if_the_retry_cannot_connect(
    taken: Callable[[Failing], None],
) -> None:
    with pytest.raises(OutcomeUnknown):
        taken(Failing(OutcomeUnknown("cut"), StoreUnavailable("refused")))


def test_retry_gets_only_the_remaining_deadline() -> None:
    given: list[int] = []

    def slow(deadline_ms: int) -> None:
        given.append(deadline_ms)
        pass_time(0.05)
        raise OutcomeUnknown("no answer")

    with pytest.raises(OutcomeUnknown):
        retry_if_unknown(slow, deadline_ms=80)

    assert given[0] == 80
    assert all(deadline_ms <= 30 for deadline_ms in given[1:])


def test_failed_acquire_cancels_its_request(
    taken: Callable[[Failing], None],
) -> None:
    for error in (StoreUnavailable("down"), KeyboardInterrupt()):
        store = Failing(error)  # type: ignore[arg-type]
        with pytest.raises(type(error)):
            taken(store)
        assert store.released == 1


@pytest.mark.parametrize("around", ["ERR Error running script (call to f_6b1bf486): ", ""])
def test_oom_inside_a_script_is_recognized_on_redis_6(around: str) -> None:
    """The error may abort the script, or the script may return it."""
    where = "@user_script:84: @user_script: 84: " if around else "@user_script: 84: "
    text = f"{around}{where}-OOM command not allowed when used memory > 'maxmemory'. "

    assert isinstance(translate_reply(RedisReplyError(text), "redis"), StoreUnavailable)


class ScriptedStore(Failing):
    """A store whose `acquire` returns or raises the given results in order, repeating the last."""

    deadline_ms = 60_000

    def __init__(self, *results: Any) -> None:
        super().__init__()
        self.results = list(results)

    def acquire(self, *_: object, **__: object) -> Any:
        result = self.results.pop(0) if len(self.results) > 1 else self.results[0]
        if isinstance(result, Exception):
            raise result
        return result

    def heartbeat(self, *_: object, **__: object) -> Any:
        raise StoreUnavailable("refused")

    def wakeup(self, _request: LockRequest) -> nullcontext[Wakeup]:
        return nullcontext(Wakeup())


def acquire_in_thread(store: Any, wait_s: float) -> AcquiredLease | None:
    return acquisition.acquire(store, REQUEST, wait_s=wait_s)


def acquire_in_task(store: Any, wait_s: float) -> AcquiredLease | None:
    return asyncio.run(async_acquisition.acquire(store, REQUEST, wait_s=wait_s))


Acquire = Callable[[Any, float], AcquiredLease | None]
GRANTED = Granted(token=7, since_us=0, until_us=1_000_000, now_us=0)


@pytest.fixture(params=[acquire_in_thread, acquire_in_task])
def acquire(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Acquire:
    """Each way to acquire a lock, without the deadlock detector, which reads real stores."""
    monkeypatch.setattr(
        deadlock_detector, "monitor", lambda _, wakeup: nullcontext(MonitoredWaiter("test", wakeup))
    )
    function: Acquire = request.param
    return function


def test_request_keeps_waiting_if_the_store_crashes_before_its_first_reply(
    acquire: Acquire,
) -> None:
    down = StoreUnavailable("refused")
    store = ScriptedStore(OutcomeUnknown("connection lost"), down, down, GRANTED)

    acquired = acquire(store, 60)

    assert acquired is not None
    assert acquired.granted == GRANTED
    assert store.released == 0


def test_new_request_fails_at_once_if_the_store_is_down(acquire: Acquire) -> None:
    with pytest.raises(StoreUnavailable):
        acquire(ScriptedStore(StoreUnavailable("refused"), GRANTED), 60)


@pytest.mark.parametrize("error", [OutcomeUnknown, StoreUnavailable])
def test_first_request_that_times_out_is_retried(acquire: Acquire, error, monkeypatch) -> None:
    store = ScriptedStore(error("timed out"), error("timed out"), GRANTED)
    monkeypatch.setattr(outages, "clock", SimpleNamespace(monotonic=lambda: monotonic() + 30))

    assert acquire(store, 60).granted == GRANTED


def test_wait_that_ends_during_an_outage_raises_instead_of_reporting_busy(acquire: Acquire) -> None:
    store = ScriptedStore(OutcomeUnknown("connection lost"), StoreUnavailable("refused"))

    with pytest.raises((OutcomeUnknown, StoreUnavailable)):
        acquire(store, 0.3)
