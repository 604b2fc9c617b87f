"""The admin pages for locks, and their actions."""

from typing import Any

import pytest
from django.test import Client
from django.urls import reverse

from coordination import lock
from coordination.locks.observe.records import LockRecord
from tests.support.connections import frozen_redis
from tests.support.dashboard.locks import (
    grant,
    held,
    lock_operator,
    now,
    queued,
    record,
    save,
)
from tests.support.dashboard.users import make_user

freeze_redis = frozen_redis.freeze_redis

pytestmark = pytest.mark.django_db(transaction=True, databases=["default", "bank_a", "bank_b"])
LIST = "admin:coordination_lockrecord_changelist"
REASON = "the worker died and will not come back"


@pytest.fixture
def taken() -> LockRecord:
    """Acquire a real lock and create its record."""
    name = f"admin:{now().timestamp()}"
    found = lock(name, ttl=30, renew=False, using="redis").acquire(wait=0)
    assert found is not None
    made = record(name, holders=[held(found.owner, found.token)], waiters=[queued("next-one")])
    save(made)
    return made


def client(user: Any = None) -> Client:
    signed_in = Client()
    signed_in.force_login(user or lock_operator())
    return signed_in


def act(by: Client, action: str, row: LockRecord, **fields: str) -> str:
    data = {"action": action, "_selected_action": row.key, **fields}
    return by.post(reverse(LIST), data, follow=True).content.decode()


def shown(row: LockRecord) -> dict[str, str]:
    return {f"shown_tokens:{row.key}": str(row.token), "confirmed": "yes", "reason": REASON}


def token_of(row: LockRecord) -> int | None:
    return lock(row.name, using="redis").info().token


def test_locks_and_grants_are_shown_and_offer_no_editing(taken: LockRecord) -> None:
    grant(taken, 7, "former", ago_s=90)
    looker = client(make_user("lo", "view_lockrecord", "view_lockgrant", is_staff=True))
    every = looker.get(reverse(LIST)).content.decode()
    one = looker.get(reverse("admin:coordination_lockrecord_change", args=[taken.key]))
    add = looker.get(reverse("admin:coordination_lockrecord_add"))
    grants = looker.get(reverse("admin:coordination_lockgrant_changelist")).content.decode()
    assert "1, next next-one" in every
    assert str(taken.token) in every
    assert one.status_code == 200
    assert b'name="_save"' not in one.content
    assert add.status_code == 403
    assert "former" in grants


@pytest.mark.parametrize("standing", ["held", "waited for", "free", "disputed"])
def test_rows_can_be_filtered_by_status(taken: LockRecord, standing: str) -> None:
    page = client().get(reverse(LIST), {"standing": standing}).content.decode()
    assert (taken.name in page) == (standing in {"held", "waited for"})


@pytest.mark.parametrize("action", ["force_release", "request_revoke"])
def test_actions_need_their_permission(taken: LockRecord, action: str) -> None:
    looker = client(make_user("lo", "view_lockrecord", is_staff=True))
    act(looker, action, taken, **shown(taken))
    (holder,) = lock(taken.name, using="redis").info().holders
    assert (holder.token, holder.revoked_at) == (taken.token, None)


def test_action_lists_its_targets_and_requires_a_reason(taken: LockRecord) -> None:
    by = client()
    asked = act(by, "force_release", taken)
    short = act(by, "force_release", taken, **shown(taken) | {"reason": "because"})
    assert f'name="shown_tokens:{taken.key}" value="{taken.token}"' in asked
    assert "at least 10 characters" in short
    assert token_of(taken) == taken.token


def test_force_release_removes_the_displayed_holder(taken: LockRecord) -> None:
    said = act(client(), "force_release", taken, **shown(taken))
    assert f"Force-released token {taken.token}" in said
    assert token_of(taken) is None


def test_new_holder_is_not_force_released(taken: LockRecord) -> None:
    lock.force_release(taken.name, using="redis", actor="somebody", reason="between")
    next_one = lock(taken.name, ttl=30, renew=False, using="redis").acquire(wait=0)
    assert next_one is not None
    said = act(client(), "force_release", taken, **shown(taken))
    assert f"token {next_one.token}" in said
    assert token_of(taken) == next_one.token


def test_request_revoke_leaves_the_lock_with_its_holder(taken: LockRecord) -> None:
    said = act(client(), "request_revoke", taken, **shown(taken))
    (holder,) = lock(taken.name, using="redis").info().holders
    assert "The holder was asked" in said
    assert holder.revoked_at is not None


def test_unresponsive_store_is_reported(taken: LockRecord, freeze_redis: Any) -> None:
    by = client()
    freeze_redis()
    said = act(by, "force_release", taken, **shown(taken))
    assert "Nothing was done" in said


def test_both_lists_show_and_sort_by_how_long_a_lock_has_been_held() -> None:
    save(
        record("brief", holders=[held("a", 1, left_s=600)]),
        record("expired", holders=[held("b", 2, ago_s=90_000, left_s=-5)]),
        record("free"),
        record("stuck", holders=[held("c", 3, ago_s=7_200, left_s=600), held("d", 4)]),
    )
    operator = client()
    admin = operator.get(reverse(LIST), {"o": "-4"})
    dashboard = operator.get("/locks/", {"sort": "-held"})
    assert [row.name for row in admin.context["cl"].result_list][:2] == ["stuck", "brief"]
    assert [item.row.name for item in dashboard.context["rows"]][:2] == ["stuck", "brief"]
    for page in (admin, dashboard):
        assert "2 h 0 min" in page.content.decode()
        assert "1 d 1 h" not in page.content.decode()
