"""`@task_options` validates its options, and one function applies them to a failed attempt."""

from datetime import timedelta
from functools import wraps

import pytest

from coordination import InvalidArgument, Reject
from coordination.django_tasks import task_options
from coordination.django_tasks.core.attempt_rules import retry_delay_ms
from coordination.django_tasks.framework import task
from coordination.django_tasks.options import NO_OPTIONS, options_of
from coordination.django_tasks.policy import merge
from coordination.exceptions import HandlerCrashed, HandlerTimeout
from coordination.queues.core.types import Declaration

QUEUE = Declaration(name="q", visibility_ms=1, max_attempts=3, dead_letter="dlq", max_length=None)
DAY_S = 86_400


def reindex(pk):
    pass


async def async_backoff(attempt, error):
    pass


@pytest.fixture(autouse=True)
def _without_options():
    yield
    vars(reindex).clear()


def delays_s(error, attempts, *, uniform=0.0, **options):
    policy = merge(options_of(task_options(**options)(task(reindex))), QUEUE)
    delays = [retry_delay_ms(policy, attempt=n, error=error, uniform=uniform) for n in attempts]
    return [delay and delay / 1000 for delay in delays]


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"max_attempts": 0}, "not 0"),
        ({"max_attempts": True}, "not True"),
        ({"max_attempts": "3"}, "not '3'"),
        ({"backoff": -1}, "backoff"),
        ({"backoff": float("nan")}, "backoff"),
        ({"backoff": 31 * DAY_S}, "30 days"),
        ({"backoff": lambda _: 1}, "two arguments"),
        ({"backoff": async_backoff}, "plain function"),
        ({"retry_on": KeyError()}, "KeyError()"),
        ({"retry_on": (KeyError, "OSError")}, "'OSError'"),
        ({"timeout": 0}, "timeout"),
        ({"timeout": 8 * DAY_S}, "at most"),
        ({"unique": True}, "not True"),
        ({"unique": "index:{id}"}, "id"),
        ({"max_attempt": 3}, "max_attempts"),
    ],
)
def test_bad_option_fails_at_import(options, text):
    with pytest.raises(InvalidArgument) as raised:
        task_options(**options)(task(reindex))
    assert text in str(raised.value)


def report(result_id: OnlyForMypy):  # noqa: F821
    pass


def test_annotation_may_name_a_type_that_is_not_imported():
    assert task_options(on_failure=task(report))(task(reindex))


def test_misplaced_decorator_fails_at_import():
    with pytest.raises(InvalidArgument, match="above @task"):
        task_options(max_attempts=2)(reindex)
    with pytest.raises(InvalidArgument, match="only keyword"):
        task_options(task(reindex))
    with pytest.raises(InvalidArgument, match="already has options"):
        task_options(timeout=1)(task_options(max_attempts=2)(task(reindex)))


def test_options_follow_using_but_not_a_wrapper():
    declared = task_options(timeout=timedelta(minutes=1))(task(reindex))

    assert options_of(declared.using(priority=0)).timeout_ms == 60_000
    assert options_of(task(wraps(reindex)(lambda pk: pk))) is NO_OPTIONS


@pytest.mark.parametrize(
    ("options", "attempts", "expected"),
    [
        ({}, [1], [None]),
        ({"retry_on": Exception}, [1, 2, 3], [0.5, 1, None]),
        ({"max_attempts": 1}, [1, 2], [None, None]),
        ({"max_attempts": 99, "backoff": 30}, [1, 2, 7, 98, 99], [30, 60, 1920, 1920, None]),
        ({"max_attempts": 99, "backoff": 1}, [98], [600]),
        ({"backoff": 20 * DAY_S}, [1, 2], [20 * DAY_S, 30 * DAY_S]),
        ({"backoff": 0}, [1, 2], [0, 0]),
        ({"backoff": lambda n, _: timedelta(minutes=n)}, [1, 2, 3], [60, 120, None]),
        ({"backoff": lambda n, _: -5 if n == 1 else None}, [1, 2], [0, None]),
    ],
)
def test_delays(options, attempts, expected):
    assert delays_s(KeyError(), attempts, **options) == expected


def test_jitter_only_lengthens_an_own_backoff():
    assert delays_s(KeyError(), [1], uniform=0.999999, backoff=30) == [33]


@pytest.mark.parametrize(
    ("error", "is_retried"),
    [
        (ConnectionResetError(), True),
        (KeyError(), False),
        (HandlerTimeout("late"), False),
        (HandlerCrashed("killed"), True),
        (ExceptionGroup("", [ConnectionError()]), True),
        (ExceptionGroup("", [ConnectionError(), KeyError()]), False),
        (Reject(), False),
    ],
)
def test_retry_on(error, is_retried):
    delays = delays_s(error, [1], backoff=1, retry_on=(ConnectionError, Reject))
    assert delays == [1 if is_retried else None]


@pytest.mark.parametrize("result", ["soon", False, float("inf"), 1_800_000_000])
def test_backoff_function_must_return_a_delay(result):
    with pytest.raises(InvalidArgument, match="backoff's result"):
        delays_s(KeyError(), [1], backoff=lambda *_: result)
