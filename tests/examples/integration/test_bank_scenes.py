"""The demo's scenes really cause the mishaps that they are named after."""

import pytest

from coordination.locks.observe.records import LockRefusal
from examples.bank.databases import ALIASES
from examples.bank.demo import scenes
from examples.bank.models import InterestRate
from tests.support.connections.own_redis import OwnRedis

pytestmark = pytest.mark.django_db(transaction=True, databases=["default", *ALIASES])


def test_deadlock_ends_with_a_victim_and_no_lock_held(own: OwnRedis, caplog) -> None:
    scenes.deadlocked_auditors()

    assert "Deadlock" in caplog.text
    assert own.client().keys("*:held:*") == []


def test_stale_write_is_rejected_and_recorded(own: OwnRedis) -> None:
    scenes.stale_interest_rate()

    assert InterestRate.objects.using("bank_a").get().basis_points == 325
    refusal = LockRefusal.objects.get()
    assert refusal.token < refusal.newer
