"""Every lock call raises within its deadline while the store is frozen."""

from collections.abc import Callable

import pytest
from asgiref.sync import async_to_sync

from coordination import barrier, lock, multilock, semaphore
from coordination.exceptions import OutcomeUnknown, StoreUnavailable
from coordination.locks.client.grant import Grant
from coordination.locks.stores.backends import lock_store
from tests.support.databases import ALIASES
from tests.support.deadlines import within
from tests.support.locks.frozen_stores import DEADLINE_S, Freeze, soak_except
from tests.support.locks.store_requests import held
from tests.support.waiting import until

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

BRIEF_S = DEADLINE_S / 2
"""With a longer `wait`, a call would keep trying."""
CALLS: dict[str, Callable[[Grant], object]] = {
    "acquire": lambda _: lock("a", renew=False).acquire(wait=BRIEF_S),
    "try": lambda _: lock("a", renew=False).acquire(wait=0),
    "aacquire": lambda _: async_to_sync(lock("a", renew=False).aacquire)(BRIEF_S),
    "renew": lambda grant: grant.renew(),
    "arenew": lambda grant: async_to_sync(grant.arenew)(),
    "release": lambda grant: grant.release(),
    "arelease": lambda grant: async_to_sync(grant.arelease)(),
    "info": lambda _: lock("a").info(),
    "force_release": lambda _: lock.force_release("a", reason="stuck", actor="operator"),
    "request_revoke": lambda _: lock.request_revoke("a", reason="stuck", actor="operator"),
    "multilock": lambda _: multilock("a", "b", renew=False).acquire(wait=BRIEF_S),
    "semaphore": lambda _: semaphore("a", permits=2).acquire(wait=BRIEF_S),
    "barrier": lambda _: barrier("a", parties=2).wait(wait=BRIEF_S),
    "contended": lambda _: lock_store("own").contended(),
    "highest_token": lambda _: lock_store("own").highest_token(),
    "raise_tokens": lambda _: lock_store("own").raise_tokens(2**52),
}


# The table of interruptions covers the other public calls, with a looser time limit.
@pytest.mark.cases(ci=2)
@pytest.mark.alone
@pytest.mark.parametrize("verb", soak_except("acquire", CALLS))
def test_frozen_store_raises_within_the_deadline(freeze: Freeze, verb: str) -> None:
    grant = held(lock("held", renew=False).acquire())
    with freeze(), within(DEADLINE_S):
        with pytest.raises((OutcomeUnknown, StoreUnavailable)) as told:
            CALLS[verb](grant)

    assert told.value.applied is (None if isinstance(told.value, OutcomeUnknown) else False)


@pytest.mark.alone
@pytest.mark.parametrize("technology", ["redis"], indirect=True)
def test_multilock_waits_once_for_a_frozen_store(freeze: Freeze) -> None:
    many = multilock(*"abcdef")
    many.__enter__()
    with freeze(), within(DEADLINE_S):
        many.__exit__(None, None, None)
    until(lambda: lock("a").info().holders == ())
