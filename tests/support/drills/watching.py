"""Reads health as an operator's page does, and keeps work going meanwhile."""

import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import count

from django.db import connections

from coordination.health.api import read_health
from tests.support.waiting import until

WAIT_S = 150
expected = set()
"""The keys of the problems that the drills have waited for, or allow."""


def _text(problem):
    return f"{problem.title}. {problem.effect} {problem.fix}"


def _matching(problems, cause, subject):
    return [each for each in problems if each.cause == cause and each.subject.endswith(subject)]


def alarm(cause, subject="", *, says, status=None, within_s=WAIT_S):
    """Wait for a root cause, or with the status "ok" for a notice, whose text has these parts."""
    started = time.monotonic()

    def found():
        health = read_health()
        problems = health.notices if status == "ok" else health.problems
        return [
            problem
            for problem in _matching(problems, cause, subject)
            if status in (None, problem.status) and all(part in _text(problem) for part in says)
        ]

    allow(cause, subject)
    problem = until(found, f"{cause} {subject} says {says}", within_s=within_s)[0]
    print(f"after {time.monotonic() - started:.0f} s, {problem.status}: {_text(problem)}")
    return problem


def allow(cause, subject=""):
    expected.add((cause, subject))


def is_expected(problem):
    return any(_matching([problem], cause, subject) for cause, subject in expected.copy())


@contextmanager
def repeated(work, every_s=1.0):
    """Call `work` with 0, 1, 2 and so on during the block."""
    stop = threading.Event()

    def repeat():
        for number in count():
            work(number)
            if stop.wait(every_s):
                return

    with in_thread(repeat):
        try:
            yield
        finally:
            stop.set()


@contextmanager
def in_thread(function):
    def run():
        try:
            function()
        finally:
            connections.close_all()

    with ThreadPoolExecutor(1) as pool:
        future = pool.submit(run)
        yield
    future.result()


def ends(cause, subject=""):
    """Wait until the problem is neither reported nor unknown."""

    def has_ended():
        health = read_health()
        is_reported = _matching(health.problems_and_symptoms, cause, subject)
        return not is_reported and cause not in health.unknown

    until(has_ended, f"{cause} {subject} ends", within_s=WAIT_S)
