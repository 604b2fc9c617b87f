"""A signal handler may raise while a thread waits for Redis."""

import json
import os
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from coordination import lock
from coordination.locks.stores.backends import lock_store
from coordination.locks.stores.redis.store import RedisLocks
from tests.support.connections.own_redis import OwnRedis
from tests.support.locks.notifications import LONG_WAIT_S
from tests.support.locks.redis_locks import own
from tests.support.locks.store_requests import held
from tests.support.waiting import BEFORE_EXPIRY_S, until

__all__ = ["own"]

SECONDS = 4


def output_of(module: str, argument: int) -> str:
    """Run a program and return its output. A crash fails the test with the program's stack."""
    ran = subprocess.run(
        [sys.executable, "-X", "faulthandler", "-m", module, str(argument)],
        env=os.environ,
        capture_output=True,
        text=True,
        timeout=50,
        check=False,
    )
    assert ran.returncode == 0, ran.stderr
    return ran.stdout


@pytest.mark.timeout(60)
def test_an_interrupted_handshake_does_not_crash_the_process(own_redis: OwnRedis) -> None:
    interrupted = int(output_of("tests.support.connections.interrupted_connects", own_redis.port))

    assert interrupted > 0


@pytest.mark.timeout(60)
def test_waiters_are_still_notified_after_interrupted_waits() -> None:
    counts = json.loads(output_of("tests.support.runtime.interrupted_waits", SECONDS))

    assert counts["interrupted"] > 20
    assert counts["granted"] > 20
    assert counts["woken"] == 5


@pytest.mark.usefixtures("without_polling")
def test_next_waiter_takes_over_an_abandoned_reader_role(own: OwnRedis) -> None:
    store = lock_store("redis")
    assert isinstance(store, RedisLocks)
    bells = store._notifier
    with bells.register("gone") as gone:
        assert bells._become_reader(gone)
    first = held(lock("a", renew=False).acquire())
    heard = threading.Event()

    def second() -> None:
        lock("a", renew=False).acquire(wait=LONG_WAIT_S)
        heard.set()

    with ThreadPoolExecutor() as pool:
        pool.submit(second)
        until(lambda: len(lock("a").info().waiters) == 1)
        until(lambda: bells._reader.get() not in (None, gone))
        first.release()
        assert heard.wait(BEFORE_EXPIRY_S)
