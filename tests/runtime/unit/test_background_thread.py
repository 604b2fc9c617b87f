"""The life cycle of a thread that starts on demand."""

import subprocess
import sys
import threading
import weakref
from contextlib import contextmanager
from itertools import count
from types import SimpleNamespace
from uuid import uuid4

import pytest
from django.core.exceptions import ImproperlyConfigured

from coordination import runtime
from coordination.locks.stores.zookeeper.background_jobs import BackgroundJobs
from coordination.runtime import threads
from tests.support.runtime.garbage import without_collection
from tests.support.runtime.interrupted_calls import Interrupted, interruptions
from tests.support.waiting import DEADLINE_S, until


class JobRunner:
    def __init__(self, **options):
        self.name = uuid4().hex
        self.jobs = []
        self.thread = runtime.BackgroundThread(
            self.name, self.run, has_work=self.has_work, **options
        )

    def submit(self, job):
        self.jobs.append(job)
        self.thread.start()

    def has_work(self):
        return bool(self.jobs)

    def run(self):
        while not self.thread.should_stop() and self.jobs:
            self.jobs.pop(0)()

    def live_threads(self):
        return [t for t in threading.enumerate() if t.name == self.name and t.is_alive()]

    def assert_finishes(self):
        until(lambda: not (self.jobs or self.thread.is_running or self.live_threads()))


def nothing():
    pass


@contextmanager
def interrupted_after_thread_start():
    def interrupt(frame, event, _argument):
        if event == "return" and frame.f_code is threading.Thread.start.__code__:
            raise Interrupted

    with pytest.raises(Interrupted):
        sys.setprofile(interrupt)
        try:
            yield
        finally:
            sys.setprofile(None)


def test_work_that_arrives_at_any_line_of_the_exit_is_done():
    def submit_at(line):
        runner = JobRunner()
        lines = count()

        def trace(frame, event, _argument):
            if frame.f_code.co_filename != threads.__file__:
                return None
            if event in ("line", "return") and next(lines) == line:
                runner.submit(nothing)
            return trace

        runner.submit(lambda: sys.settrace(trace))
        runner.assert_finishes()
        return next(lines) > line

    assert next(line for line in count() if not submit_at(line)) > 10


def test_start_that_is_interrupted_anywhere_can_be_repeated():
    runner = JobRunner()
    for _ in interruptions(lambda: runner.submit(nothing), runtime):
        runner.submit(nothing)
        runner.assert_finishes()
    runner.assert_finishes()


def test_thread_of_an_interrupted_start_does_the_work():
    runner = JobRunner()
    with interrupted_after_thread_start():
        runner.submit(nothing)

    runner.assert_finishes()


def test_interrupted_start_does_not_lead_to_two_threads():
    runner = JobRunner()
    finish = threading.Event()
    with runner.thread.mutex:
        with interrupted_after_thread_start():
            runner.submit(finish.wait)
        runner.submit(finish.wait)

    until(lambda: len(runner.live_threads()) == 1)
    assert runner.jobs
    finish.set()
    runner.assert_finishes()


def test_failed_start_is_retried_and_raises_unless_optional(monkeypatch):
    required = JobRunner()
    optional = JobRunner(is_optional=True)
    with monkeypatch.context() as patch:
        patch.setitem(sys.modules, "uwsgi", SimpleNamespace(has_threads=0))
        optional.submit(nothing)
        with pytest.raises(ImproperlyConfigured, match="enable-threads"):
            required.submit(nothing)

    for runner in (required, optional):
        assert runner.jobs
        runner.thread.start()
        runner.assert_finishes()


def test_pending_work_survives_an_error_that_ends_the_loop(monkeypatch, caplog):
    monkeypatch.setattr(threads, "RESTART_DELAY_S", 0)
    jobs = BackgroundJobs()
    is_done = threading.Event()

    def schedule_and_exit():
        jobs.schedule("second", is_done.set)
        sys.exit()

    jobs.schedule("first", schedule_and_exit)

    assert is_done.wait(DEADLINE_S)
    assert "The thread concord-jobs failed" in caplog.text


def test_killed_thread_is_replaced_by_the_next_start(monkeypatch):
    def kill():
        raise Interrupted

    monkeypatch.setattr(threading, "excepthook", lambda _: None)
    runner = JobRunner()
    for job in (kill, nothing):
        runner.submit(job)
        runner.assert_finishes()


@pytest.mark.parametrize("is_optional", [False, True])
@pytest.mark.parametrize("is_child", [False, True])
def test_work_resumes_after_a_pause_except_in_a_forked_child(monkeypatch, is_optional, is_child):
    runner = JobRunner(is_optional=is_optional)
    caller = threading.current_thread().name
    with monkeypatch.context() as patch:  # a real pause would stop other tests' threads too
        patch.setattr(
            threads, "pausing", lambda: threading.current_thread().name in (caller, runner.name)
        )
        runner.submit(nothing)
        runner.thread.join(DEADLINE_S)
        until(lambda: not runner.thread.is_running)
    assert runner.jobs
    if is_child:
        runner.thread._reset_after_fork()

    runner.thread._resume()

    until(lambda: not runner.live_threads())
    assert bool(runner.jobs) == is_child


def test_thread_that_was_busy_during_patching_gives_way_to_a_new_one():
    runner = JobRunner()
    finish = threading.Event()
    runner.submit(finish.wait)
    until(lambda: not runner.jobs)
    runner.jobs.append(nothing)

    runner.thread._reset_after_patch()
    finish.set()

    until(lambda: not runner.live_threads())
    assert runner.jobs
    runner.thread._resume()
    runner.assert_finishes()


STARTS_DURING_PATCHING = """
import time, zope.event
from coordination.runtime import threads

jobs = ["job"]

def run():
    while jobs and not thread.should_stop():
        print(jobs.pop())

def start(event):
    if type(event).__name__ == "GeventDidPatchBuiltinModulesEvent":
        thread.start()

thread = threads.BackgroundThread("test", run, has_work=lambda: jobs)
zope.event.subscribers.append(start)
from gevent import monkey
monkey.patch_all()
while jobs:
    time.sleep(0.01)
"""


def test_thread_that_starts_during_patching_does_its_work():
    command = [sys.executable, "-c", STARTS_DURING_PATCHING]

    ran = subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE_S, check=False)

    assert ran.stdout == "job\n", ran.stderr


@without_collection()
def test_only_a_running_thread_keeps_its_owner_alive():
    runner = JobRunner()
    finish = threading.Event()
    runner.submit(finish.wait)
    owner = weakref.ref(runner)
    del runner

    assert owner() is not None
    finish.set()
    until(lambda: owner() is None)


def test_join_waits_for_a_thread_that_is_looking_for_more_work():
    is_looking = threading.Event()
    has_joined = threading.Event()

    class SlowToLook(JobRunner):
        def has_work(self):
            is_looking.set()
            has_joined.wait(0.1)
            return False

    runner = SlowToLook()
    runner.submit(nothing)
    assert is_looking.wait(DEADLINE_S)

    runner.thread.join(DEADLINE_S)
    live = runner.live_threads()
    has_joined.set()

    assert live == []


@pytest.mark.parametrize("finds_work", [True, False])
def test_is_running_waits_for_a_thread_that_is_looking_for_more_work(finds_work):
    is_looking = threading.Event()
    may_decide = threading.Event()
    finish = threading.Event()

    class SlowToLook(JobRunner):
        def has_work(self):
            if finds_work and not is_looking.is_set():
                self.jobs.append(finish.wait)
            is_looking.set()
            may_decide.wait(DEADLINE_S)
            return super().has_work()

    class ObservedMutex:
        def __enter__(self):
            may_decide.set()
            mutex.acquire()

        def __exit__(self, *_):
            mutex.release()

    runner = SlowToLook()
    mutex = runner.thread.mutex
    runner.submit(nothing)
    assert is_looking.wait(DEADLINE_S)
    runner.thread.mutex = ObservedMutex()

    is_running = runner.thread.is_running
    may_decide.set()
    finish.set()

    assert is_running == finds_work
    runner.assert_finishes()


def test_is_running_takes_no_mutex_while_the_thread_works_or_after_its_end(monkeypatch):
    def is_running():
        with monkeypatch.context() as patch:
            patch.setattr(runner.thread, "mutex", None)
            return runner.thread.is_running

    runner = JobRunner()
    seen = [is_running()]
    runner.submit(lambda: seen.append(is_running()))
    runner.assert_finishes()

    assert [*seen, is_running()] == [False, True, False]
