"""A waiter whose grant ends before it has seen it queues again."""

import asyncio

import pytest

from coordination.exceptions import OutcomeUnknown
from coordination.locks.core.types import Granted
from tests.support.waiting import pass_time


@pytest.fixture
def miss(store, monkeypatch):
    """Return a function that ends the next grants before their replies are read."""

    def miss(count, then):
        acquire, tokens = store.acquire, []

        def acquire_and_lose(request, **options):
            reply = acquire(request, **options)
            if isinstance(reply, Granted) and len(tokens) < count:
                tokens.append(reply.token)
                store.release(request)
                then()
            return reply

        monkeypatch.setattr(store, "acquire", acquire_and_lose)
        return tokens

    return miss


def lose_reply():
    raise OutcomeUnknown("The connection was cut.")


@pytest.mark.parametrize("is_async", [False, True])
def test_lost_reply(made, miss, is_async):
    missed = miss(2, lose_reply)
    waiter = made(wait=60)

    grant = asyncio.run(waiter.aacquire()) if is_async else waiter.acquire()

    assert grant.token > missed[1]
    grant.release()


@pytest.mark.cases(ci=1)
def test_reply_that_a_stalled_process_reads_late(made, miss):
    missed = miss(1, lambda: pass_time(2.5))

    with made() as grant:
        assert grant.token > missed[0]


@pytest.mark.cases(ci=1)
def test_caller_that_does_not_wait_tries_only_once_more(made, miss):
    missed = miss(5, lose_reply)

    with pytest.raises(OutcomeUnknown, match="ended before the reply"):
        made().acquire(wait=0)

    assert len(missed) == 2
