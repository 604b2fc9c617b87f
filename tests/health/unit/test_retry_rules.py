"""A simulated task fails for some orders, on several workers and with any backoff."""

import heapq
import json
import random
from dataclasses import asdict

import pytest

from coordination.health.rules import attempt_problems
from coordination.kernel.backoff import backoff_ms
from coordination.queues.core.attempt_history import AttemptHistory, FailedAttempt

POLL_MS = 5_000
NAMED_S = 80
"""A minute and a half, less the delays of the heartbeat and the inspection."""
WORKERS = pytest.mark.parametrize("workers", [1, 4])
BACKOFFS = pytest.mark.parametrize("backoff_s", [1, 10, 30, 60, 3600])


def simulate(fails, *, backoff_s, workers, arrivals_ms=None, cap_s=3600, until_s=150):
    """Return the second and the status of each report. `fails` takes an order and the second."""
    rng = random.Random(1)
    histories = [AttemptHistory(queue="db tasks.a", task="ship", due_ms=0) for _ in range(workers)]
    arrivals_ms = arrivals_ms or range(0, until_s * 1000, 1000)
    due = [(at_ms, order, 1) for order, at_ms in enumerate(arrivals_ms)]
    reports = []
    ongoing = set()
    for now_ms in range(POLL_MS, until_s * 1000, POLL_MS):
        while due and due[0][0] <= now_ms:
            at_ms, order, attempt = heapq.heappop(due)
            history = rng.choice(histories)
            if fails(order, at_ms / 1000):
                policy = {"base_ms": backoff_s * 1000, "cap_ms": cap_s * 1000}
                delay_ms = backoff_ms(attempt, **policy, uniform=rng.random())
                failure = FailedAttempt(message=str(order), at_ms=at_ms, task="ship")
                history.add_failure(failure, is_retry=attempt > 1, delay_ms=delay_ms)
                heapq.heappush(due, (at_ms + delay_ms, order, attempt + 1))
            elif attempt > 1:
                history.add_recovery(str(order), at_ms=at_ms)
            else:
                history.add_successes(1, at_ms=at_ms)
        sent = [history.compacted().shifted(-now_ms) for history in histories]
        found = attempt_problems.problems_of(
            sent, ongoing, now_ms=now_ms, are_messages_gone=lambda *_: False
        )
        problems = list(found)
        assert all(problem.params["task"] == "ship" for problem in problems)
        ongoing = {problem.key for problem in problems if problem.status != "ok"}
        reports += [(now_ms // 1000, problem.status) for problem in problems]
    return reports


def alarms(reports):
    return [second for second, status in reports if status != "ok"]


@pytest.mark.cases(quick=12, ci=12)
@WORKERS
@BACKOFFS
@pytest.mark.parametrize(("per_s", "one_in"), [(1, 2), (1, 3), (1, 10), (1, 20), (20, 100)])
def test_any_share_is_named_in_time_and_stays_so(per_s, one_in, backoff_s, workers):
    reports = simulate(
        lambda order, _: order % one_in == 0,
        backoff_s=backoff_s,
        workers=workers,
        arrivals_ms=range(0, 150_000, 1000 // per_s),
    )

    seconds = alarms(reports)
    assert seconds[0] <= NAMED_S
    assert seconds == list(range(seconds[0], 150, 5))


@WORKERS
@BACKOFFS
def test_a_single_batch_is_named(backoff_s, workers):
    reports = simulate(
        lambda order, _: order % 10 == 0,
        backoff_s=backoff_s,
        workers=workers,
        arrivals_ms=range(0, 2_000, 10),
    )

    assert reports[0][0] <= NAMED_S


@WORKERS
def test_one_bad_order_is_never_reported(workers):
    assert simulate(lambda order, _: order == 7, backoff_s=1, cap_s=1, workers=workers) == []


@WORKERS
@BACKOFFS
@pytest.mark.parametrize("start_s", [0, 50])
def test_a_brief_outage_raises_no_alarm_even_beside_a_bad_order(start_s, backoff_s, workers):
    def fails(order, second):
        return order == 0 or start_s <= second < start_s + 20

    assert alarms(simulate(fails, backoff_s=backoff_s, workers=workers)) == []


@WORKERS
@pytest.mark.parametrize("backoff_s", [1, 10, 30])
def test_an_unreliable_service_raises_no_alarm(backoff_s, workers):
    rng = random.Random(2)

    reports = simulate(
        lambda *_: rng.random() < 0.25, backoff_s=backoff_s, workers=workers, until_s=600
    )

    assert alarms(reports) == []


@WORKERS
def test_the_problem_ends_once_the_retries_have_succeeded(workers):
    def fails(order, second):
        return order % 3 == 0 and second < 80

    reports = simulate(fails, backoff_s=30, cap_s=30, workers=workers, until_s=300)

    assert 80 <= reports[-1][0] <= 130


def test_a_history_keeps_its_retries_in_json():
    history = AttemptHistory(queue="db mail", due_ms=0)
    history.add_failure(FailedAttempt(message="1", at_ms=0), is_retry=True, delay_ms=5)
    history.add_recovery("2", at_ms=1)

    read = AttemptHistory.from_json(json.loads(json.dumps(asdict(history))))

    assert (read.retries, read.recovered_ms) == (history.retries, {"2": 1})
