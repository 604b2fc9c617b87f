"""A backlog of expired messages is deleted in bounded steps."""

from typing import Any

import pytest

from coordination import Message
from coordination.queues.api import Queue
from coordination.queues.core.types import BATCH_MAX, Capability, ReserveResult
from tests.support.queues.consumption import balanced, one
from tests.support.waiting import pass_time, until

pytestmark = pytest.mark.needs(Capability.EXPIRY, Capability.GROUPS, Capability.PRIORITY)


def fill(q: Queue, count: int, **options: Any) -> None:
    """Publish messages and wait until they have expired."""
    for _ in range(count // BATCH_MAX):
        q.publish_many([Message("over", expires=0.001, **options)] * BATCH_MAX)
    pass_time(0.01)


def step(q: Queue) -> ReserveResult:
    return q.store.reserve(q.declared, op="step", count=1, result_ttl_ms=1_000)


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("options", [{}, {"group": "g"}], ids=["plain", "one group"])
def test_one_store_call_deletes_a_bounded_number(q: Queue, options: dict[str, Any]) -> None:
    fill(q, 3_000, **options)
    q.publish("live", **options)

    assert step(q) == ReserveResult([], 0)
    assert 1_000 <= 3_001 - q.stats().held <= 1_100
    assert one(q).body == "live"
    balanced(q)


def test_live_message_near_the_front_does_not_wait_for_the_backlog(q: Queue) -> None:
    fill(q, 3_000)
    q.publish_many([Message("over", expires=0.001, priority=1)] * 50)
    live = q.publish("live", priority=1)
    pass_time(0.01)

    assert [each.id for each in step(q).messages] == [live]


def test_every_step_gets_the_whole_deadline(q: Queue, monkeypatch: pytest.MonkeyPatch) -> None:
    fill(q, 3_000)
    reserve, deadlines = q.store.reserve, []

    def recording(*args: Any, **kwargs: Any) -> ReserveResult:
        deadlines.append(kwargs["deadline_ms"])
        return reserve(*args, **kwargs)

    monkeypatch.setattr(q.store, "reserve", recording)
    until(lambda: not q.reserve() and q.stats().held == 0)

    assert len(deadlines) >= 3
    assert set(deadlines) == {q.store.deadline_ms}


@pytest.mark.soak
@pytest.mark.timeout(400)
def test_live_message_behind_200000_expired_ones_is_delivered(q: Queue) -> None:
    fill(q, 200_000)
    q.publish("live")

    assert [each.body for each in q.reserve() or q.reserve(wait=200)] == ["live"]
    balanced(q)
