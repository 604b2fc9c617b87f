"""Locks that are released whenever a signal handler raises."""

import signal
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from coordination import runtime
from coordination.runtime.semaphore import SignalSafeSemaphore
from tests.support.runtime.interrupted_calls import interruptions

pytestmark = pytest.mark.cases(oldest="all")

KINDS = pytest.mark.parametrize("create", [runtime.mutex, runtime.reentrant_mutex])


@pytest.fixture
def raising_handler():
    def interrupt(*_):
        raise InterruptedError

    # pytest-timeout uses SIGALRM.
    previous = signal.signal(signal.SIGVTALRM, interrupt)
    yield
    signal.signal(signal.SIGVTALRM, previous)


def is_free(lock):
    def probe():
        return lock.acquire(blocking=False) and lock.release() is None

    with ThreadPoolExecutor(1) as thread:
        return thread.submit(probe).result()


@pytest.mark.cases(quick=0)
@KINDS
@pytest.mark.usefixtures("raising_handler")
def test_interrupted_block_leaves_the_lock_free(create):
    lock = create()

    def enter_until_interrupted():
        signal.setitimer(signal.ITIMER_VIRTUAL, 1e-4)
        while True:
            with lock:
                pass

    for _ in range(100):
        with pytest.raises(InterruptedError):
            enter_until_interrupted()
        assert is_free(lock)


@KINDS
@pytest.mark.usefixtures("raising_handler")
def test_interrupted_wait_leaves_the_lock_with_its_holder(create):
    lock = create()
    with ThreadPoolExecutor(1) as holder:
        holder.submit(lock.acquire).result()
        main = threading.get_ident()

        def wait_for_the_lock():
            threading.Timer(0.05, signal.pthread_kill, (main, signal.SIGVTALRM)).start()
            with lock:
                pytest.fail("the lock was granted twice")

        with pytest.raises(InterruptedError):
            wait_for_the_lock()
        assert not is_free(lock)


@KINDS
def test_condition_releases_the_lock_while_it_waits(create):
    lock = create()
    changed = threading.Condition(lock)

    def notify():
        with lock:
            changed.notify()

    with lock:
        threading.Thread(target=notify).start()
        assert changed.wait(60)


def test_interrupted_wait_with_a_timeout_leaks_no_lock_or_permit():
    lock, semaphore = runtime.mutex(), SignalSafeSemaphore(1)

    def use_both():
        if runtime.acquire_within(lock, 1):
            lock.release()
        if semaphore.acquire():
            semaphore.release()

    for _ in interruptions(use_both, runtime):
        assert is_free(lock)
        assert semaphore.acquire()
        semaphore.release()
