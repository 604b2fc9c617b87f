"""Windowed counters and rate limits on Redis, which use the server's clock."""

import time
from pathlib import PurePath
from typing import Any

import pytest

from coordination import counter
from coordination.exceptions import InvalidArgument
from tests.support.threads import at_once
from tests.support.waiting import pass_time

pytestmark = pytest.mark.cases(quick=1, valkey=1)


def test_concurrent_hits_do_not_exceed_the_limit(name: str) -> None:
    limit = counter.rate_limit(name, limit=10, per=3600)

    answers = at_once(*[lambda: [limit.hit() for _ in range(5)] for _ in range(6)])

    passed = [each for several in answers for each in several if each]
    assert len(passed) == 10
    assert sorted(each.remaining for each in passed) == list(range(10))
    refused = limit.hit()
    assert (bool(refused), refused.remaining) == (False, 0)
    assert 0 < refused.retry_after <= 3600


@pytest.mark.parametrize("sliding", [False, True])
def test_hit_is_allowed_after_retry_after(name: str, sliding: bool) -> None:
    limit = counter.rate_limit(name, limit=2, per=0.4, sliding=sliding)
    refused = limit.hit(2)
    while refused.allowed:  # the fixed window has just restarted, so try again
        refused = limit.hit(2)

    assert 0 < refused.retry_after <= 0.42
    pass_time(refused.retry_after)
    assert limit.hit(2)


def test_sliding_limit_holds_in_every_interval(name: str) -> None:
    per, most = 0.3, 5
    limit = counter.rate_limit(name, limit=most, per=per, sliding=True)
    passed: list[tuple[float, float]] = []
    while len(passed) < 4 * most:
        began = time.monotonic()
        if limit.hit():
            passed.append((began, time.monotonic()))

    for first, last in zip(passed, passed[most:], strict=False):
        # More than one window passed between the start of the first hit and the end of the last.
        assert last[1] - first[0] > per


def test_rejected_hits_are_not_counted(name: str) -> None:
    limit = counter.rate_limit(name, limit=3, per=3600)
    assert limit.hit(2).remaining == 1

    refused = limit.hit(2)

    assert (refused.allowed, refused.remaining) == (False, 1)
    assert limit.hit(1)


def test_repeated_hit_gets_the_first_result(name: str) -> None:
    limit = counter.rate_limit(name, limit=2, per=3600)

    first, again = limit.hit(op_id="a"), limit.hit(op_id="a")

    assert first == again
    assert limit.hit(op_id="b").allowed
    refused = limit.hit(op_id="c")
    assert not refused
    assert limit.hit(op_id="c") == refused
    assert limit.hit(op_id="a") == first
    with pytest.raises(InvalidArgument, match="already used"):
        limit.hit(2, op_id="a")


@pytest.mark.parametrize("sliding", [False, True])
def test_window_total_expires(name: str, sliding: bool) -> None:
    window = counter.window(name, per=0.3, sliding=sliding)

    assert window.add(5, op_id="x") == 5
    assert window.add(5, op_id="x") == 5
    pass_time(0.35)
    assert window.get() == 0
    assert window.add(2) == 2


def test_windows_of_different_lengths_are_independent(name: str) -> None:
    counter.window(name, per=3600).add(5)

    assert counter.window(name, per=3601).get() == 0
    assert counter.window(name, per=3600, sliding=True).get() == 0
    assert counter(name, using="redis").get() == 0


async def test_async_methods(name: str) -> None:
    limit = counter.rate_limit(name, limit=1, per=3600)

    assert (await limit.ahit()).allowed
    assert not await limit.ahit()
    assert await counter.window(name, per=3600).aadd(3) >= 3
    assert await counter.window(name, per=3600).aget() >= 3


def test_any_text_has_a_count_of_its_own(name: str) -> None:
    typed = ["ada", "ada ", "ada\xa0", "OFFICE\\ada", "OFFICE%5Cada", "*", "{a}", "}", "\0", "\n"]
    typed += ["a\u200cb", "\ud83d", "\ude00", "\ud83d\ude00", "\U0001f600", "?"]
    typed += ["é" * 150, "x" * 1_000_000, "x" * 1_000_001]
    hashed = counter.window(f"{name}:*", per=1).name
    texts = ["", " ", hashed, PurePath(name, "*"), *(f"{name}:{text}" for text in typed)]

    for text in texts:
        limit = counter.rate_limit(text, limit=2, per=3600, sliding=True)
        hits = [limit.hit(op_id=1), limit.hit(op_id=1), limit.hit(), limit.hit()]
        assert [hit.allowed for hit in hits] == [True, True, True, False], limit
        assert counter.window(text, per=3600, sliding=True).add() == 3


def test_valid_name_is_not_hashed() -> None:
    for text in "login:ada lovelace", "登录:[::1]?", "x" * 200:
        assert counter.window(text, per=1).name == text


def test_routes_match_the_text_before_it_is_hashed(settings: Any) -> None:
    settings.COORDINATION = {
        "DEFAULT": "database",
        "STORES": {"database": {"BACKEND": "database"}, "limits": "redis://localhost/1"},
        "ROUTES": [("counter", "log in:*", "limits")],
    }

    assert counter.rate_limit("log in:\n{\ud83d" * 99, limit=1, per=1).store == "limits"


@pytest.mark.parametrize("sliding", [False, True])
def test_limit_of_zero_rejects_every_hit(name: str, sliding: bool) -> None:
    hit = counter.rate_limit(name, limit=0, per=7, sliding=sliding).hit()

    assert (hit.allowed, hit.remaining, hit.retry_after) == (False, 0, 7)


def test_hit_above_the_limit_is_rejected_and_not_counted(name: str) -> None:
    limit = counter.rate_limit(name, limit=3, per=3600, sliding=True)
    limit.hit()

    for amount in 4, 2**53, 10**5000:
        hit = limit.hit(amount)
        assert (hit.allowed, hit.remaining, hit.retry_after) == (False, 2, 3600)
    assert limit.hit(2)


@pytest.mark.parametrize("sliding", [False, True])
async def test_reset_forgets_the_hits_of_one_limit(name: str, sliding: bool) -> None:
    limit = counter.rate_limit(name, limit=2, per=86_400, sliding=sliding)
    longer = counter.rate_limit(name, limit=2, per=2 * 86_400, sliding=sliding)
    await limit.areset()
    assert await limit.ahit(2)
    assert await longer.ahit(2)

    await limit.areset()

    assert await limit.ahit(2)
    assert not await limit.ahit()
    assert await longer.aget() == 2
