"""The `election()` API."""

import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import pytest

from coordination import election, lock
from coordination.exceptions import InvalidArgument
from coordination.locks.client.grant import Grant
from coordination.locks.elections import Election
from tests.support.waiting import BEFORE_EXPIRY_S, until


@pytest.fixture
def candidate(using: str, name: str) -> Callable[..., Election]:
    def make(**options: object) -> Election:
        return election(name, using=using, **options)

    return make


@pytest.mark.cases(quick="all")
def test_one_leader_at_a_time_with_increasing_tokens(
    candidate: Callable[..., Election], threads: ThreadPoolExecutor
) -> None:
    leading: list[str] = []
    terms: list[int] = []

    def work(term: Grant) -> str:
        leading.append(term.owner)
        assert leading == [term.owner]
        terms.append(term.token)
        leading.remove(term.owner)
        return "done"

    candidates = [candidate(owner=f"candidate-{number}") for number in range(5)]
    done = [threads.submit(each.run, work) for each in candidates]

    assert [each.result(20) for each in done] == ["done"] * 5
    assert terms == sorted(set(terms))


@pytest.mark.cases(ci=2)
def test_deposed_leader_is_notified_and_runs_again(
    candidate: Callable[..., Election], using: str, name: str, threads: ThreadPoolExecutor
) -> None:
    told: list[tuple[int, str]] = []
    terms: list[int] = []
    deposed = threading.Event()

    def on_deposed(term: Grant, reason: str) -> None:
        told.append((term.token, reason))
        deposed.set()

    def work(term: Grant) -> str:
        terms.append(term.token)
        if len(terms) == 1:
            deposed.wait(10)
            term.ensure_held()
        return "second term"

    running = threads.submit(candidate(ttl=2).run, work, on_deposed=on_deposed)
    until(lambda: len(terms) == 1)
    lock.force_release(name, kind="election", reason="test", actor="me", using=using)

    assert running.result(20) == "second term"
    assert [token for token, _ in told] == terms[:1]
    assert terms[1] > terms[0]


@pytest.mark.cases(ci=1)
def test_a_dead_leader_is_replaced_when_its_lease_ends(
    candidate: Callable[..., Election], threads: ThreadPoolExecutor
) -> None:
    assert candidate(ttl=0.3)._acquire(0) is not None  # then dropped, as if the leader had died

    assert (
        threads.submit(candidate().run, lambda _term: "elected").result(BEFORE_EXPIRY_S)
        == "elected"
    )


@pytest.mark.cases(ci=1)
def test_stop_event_withdraws_the_candidate(
    candidate: Callable[..., Election], threads: ThreadPoolExecutor
) -> None:
    stop, over = threading.Event(), threading.Event()
    leader = threads.submit(candidate().run, lambda _: over.wait(20))
    until(lambda: candidate().leader().owner is not None)
    waiter = threads.submit(candidate().run, lambda _: "led", stop=stop)
    until(lambda: len(candidate().leader().waiters) == 1)
    stop.set()

    assert waiter.result(20) is None
    over.set()
    assert leader.result(20) is True
    assert candidate().leader().waiters == ()


def test_exception_from_work_propagates_and_the_leader_steps_down(
    candidate: Callable[..., Election],
) -> None:
    with pytest.raises(ZeroDivisionError):
        candidate().run(lambda _: 1 / 0)
    assert candidate().leader().holders == ()


def test_election_rejects_the_wait_option(candidate: Callable[..., Election]) -> None:
    with pytest.raises(InvalidArgument, match="wait"):
        candidate(wait=3)


async def test_run_in_an_event_loop_is_rejected(candidate: Callable[..., Election]) -> None:
    with pytest.raises(InvalidArgument, match="event loop"):
        candidate().run(lambda _: None)


def test_work_that_returns_a_coroutine_is_rejected(candidate: Callable[..., Election]) -> None:
    async def work(_: Grant) -> None:
        """Do nothing. This coroutine is never awaited."""

    with pytest.raises(InvalidArgument, match="work"):
        candidate().run(lambda term: work(term))  # noqa: PLW0108  not seen to be async
