"""When the attempts of a queue count as mostly failing."""

import pytest

from coordination.health.core.failure_rules import find_failure
from coordination.health.probes import attempt_inspection
from coordination.health.rules import attempt_problems
from coordination.queues.core.attempt_history import AttemptHistory, FailedAttempt, exception_in
from coordination.transactions.endings.error_lines import of_reason


def history(*steps):
    """Build a worker's history from steps of (second, "ack" or "fail" or "refail", messages)."""
    built = AttemptHistory(queue="database mail", due_ms=0)
    for at_s, what, count in steps:
        if what == "ack":
            built.add_successes(count, at_ms=at_s * 1000)
            continue
        is_retry = what == "refail"
        for number in range(count):
            failure = FailedAttempt(
                message=f"{0 if is_retry else at_s} {number}", at_ms=at_s * 1000
            )
            built.add_failure(failure, is_retry=is_retry, delay_ms=600_000)
    return built


def judge(at_s, *histories):
    failure = find_failure(histories, now_ms=at_s * 1000, is_ongoing=False)
    if failure is None or not failure.is_confirmed:
        return "ok"
    return "stopped" if failure.is_stopped else "failing"


def steady(failed, acked):
    return [step for s in range(200) for step in [(s, "fail", failed), (s, "ack", acked)]]


def retries(count):
    return [(s, "refail", count) for s in range(60, 900, 60)]


RECOVERED = [(0, "fail", 200), (20, "refail", 200), (60, "refail", 200), (100, "ack", 199)]
CASES = {
    "a short outage": ([(0, "fail", 200)], 20, "ok"),
    "a long backoff": ([(0, "fail", 200)], 800, "stopped"),
    "many backoffs": ([(0, "fail", 200), *retries(200)], 900, "stopped"),
    "a second burst": ([(0, "fail", 200), (300, "fail", 5)], 301, "stopped"),
    "right after a good run": ([(0, "ack", 9000), (1, "fail", 20)], 40, "stopped"),
    "rare messages": (
        [(0, "ack", 90), *((n * 200, "fail", 1) for n in range(1, 6))],
        1001,
        "failing",
    ),
    "one stray success": ([(0, "fail", 200), (100, "ack", 1)], 200, "failing"),
    "recovery": ([(0, "fail", 200), (100, "ack", 3)], 101, "ok"),
    "one bad message after a recovery": ([*RECOVERED, (200, "refail", 1)], 300, "ok"),
    "a relapse": ([*RECOVERED, (200, "fail", 20)], 300, "stopped"),
    "no retry came": ([(0, "fail", 200)], 1300, "ok"),
    "one bad message": ([(0, "fail", 1), *retries(1)], 900, "ok"),
    "a few bad messages": ([(0, "fail", 6), (1, "ack", 200), *retries(6)], 900, "ok"),
    "four in five": (steady(4, 1), 200, "failing"),
    "one in two": (steady(6, 6), 200, "ok"),
}


@pytest.mark.parametrize(("steps", "at_s", "expected"), CASES.values(), ids=CASES)
def test_one_worker(steps, at_s, expected):
    assert judge(at_s, history(*steps)) == expected


def test_workers_are_judged_together():
    workers = [history((second, "fail", 2)) for second in range(3)]
    assert judge(60, workers[0]) == "ok"
    assert judge(60, *workers) == "failing"
    assert judge(60, *workers, history((50, "ack", 3))) == "ok"


@pytest.mark.parametrize(("now_s", "causes"), [(60, ["queue_failing"]), (120, [])])
def test_dead_letters_that_are_taken_away_hide_no_ongoing_failure(monkeypatch, now_s, causes):
    rejected = AttemptHistory(queue="database mail", due_ms=0)
    for second in range(60):
        failure = FailedAttempt(message=str(second), at_ms=second * 1000, is_final=True)
        rejected.add_failure(failure, is_retry=False, delay_ms=0)
    reports = [rejected.shifted(-now_s * 1000)]
    monkeypatch.setattr(attempt_inspection, "read_histories", lambda **_: reports)
    monkeypatch.setattr(attempt_inspection, "_are_messages_gone", lambda *_, **__: True)

    inspection = attempt_inspection.AttemptInspection()
    inspection.run_if_due()

    assert [problem.cause for problem in inspection.findings] == causes


def test_only_the_class_of_an_error_is_reported():
    assert exception_in("KeyError: 'ann@example.com'") == "KeyError"
    assert exception_in("no customer: ann") == ""


@pytest.mark.parametrize(
    ("message", "status"),
    [
        ("HTTP Error 503: Service Unavailable", " (HTTP 503)"),
        ("429 Client Error: Too Many Requests for url: https://a.test/ann", " (HTTP 429)"),
        ("Server error '502 Bad Gateway' for url 'https://a.test/ann'", " (HTTP 502)"),
        ("500, message='ann', url='https://a.test'", " (HTTP 500)"),
        ("503", ""),
        ("ann owes 503", ""),
    ],
)
def test_only_an_http_status_is_taken_from_the_message(message, status):
    assert exception_in(f"HTTPError: {message}") == f"HTTPError{status}"
    assert of_reason(f"pay voted no: HTTPError: {message}") == f"pay voted no: HTTPError{status}"


@pytest.mark.parametrize(("lasts_s", "cause"), [(2, "dead_letters"), (60, "queue_failing")])
def test_failures_without_retries_keep_one_cause(lasts_s, cause):
    history = AttemptHistory(queue="redis imports", due_ms=0)
    causes = set()
    for now_ms in range(0, 90_000, 100):
        if now_ms < lasts_s * 1000:
            failure = FailedAttempt(message=str(now_ms), at_ms=now_ms, is_final=True)
            history.add_failure(failure, is_retry=False, delay_ms=0)
        found = attempt_problems.problems_of(
            [history.shifted(-now_ms)], (), now_ms=now_ms, are_messages_gone=lambda *_: False
        )
        causes |= {problem.cause for problem in found}

    assert causes == {cause}
