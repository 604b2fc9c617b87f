"""Requesting and forcing the release of locks from the dashboard, on a real Redis."""

from collections.abc import Callable
from http import HTTPStatus

import pytest
from django.test import Client
from django.utils.html import escape

from coordination import lock, semaphore
from coordination.base.admin.error_messages import NOTHING_DONE
from dashboard.format.links import lock_url
from tests.support.connections import frozen_redis
from tests.support.dashboard.locks import held, lock_operator, now, record, save
from tests.support.dashboard.page_content import ERROR_BANNER
from tests.support.dashboard.users import make_user, signed_in

freeze_redis = frozen_redis.freeze_redis

pytestmark = pytest.mark.django_db(transaction=True, databases=["default", "bank_a", "bank_b"])

REASON = "the worker is gone, ticket 3390"


def form(token: int, **fields: str) -> dict[str, str]:
    return {"tokens": str(token), "reason": REASON, "confirm": str(token)[-6:]} | fields


def taken(name: str) -> int:
    """Acquire a real lock in Redis, save its record, and return the token."""
    found = lock(name, ttl=30, renew=False, using="redis").acquire(wait=0)
    assert found is not None
    save(record(name, holders=[held(found.owner, found.token)]))
    return found.token


@pytest.fixture
def name(request: pytest.FixtureRequest) -> str:
    return f"page:{now().timestamp()}:{request.node.name[:40]}"


def now_held(name: str) -> int | None:
    return lock(name, using="redis").info().token


def test_no_action_without_post_permission_or_csrf(name: str) -> None:
    token = taken(name)
    someone = signed_in(make_user("vera", "view_transactionrecord", "resolve_transaction"))
    strict = Client(enforce_csrf_checks=True)
    strict.force_login(lock_operator())
    for route in ("lock-ask", "lock-force"):
        address = lock_url("redis", "lock", name, route=route)
        assert Client().post(address).status_code == HTTPStatus.FOUND
        assert someone.get(address).status_code == HTTPStatus.METHOD_NOT_ALLOWED
        assert someone.post(address, form(token)).status_code == HTTPStatus.FORBIDDEN
        assert strict.post(address, form(token)).status_code == HTTPStatus.FORBIDDEN
    assert now_held(name) == token


def test_request_and_force_release_need_separate_permissions(name: str) -> None:
    token = taken(name)
    asker = signed_in(make_user("asker", "view_transactionrecord", "revoke_lock"))
    page = asker.get(lock_url("redis", "lock", name)).content.decode()
    forced = asker.post(lock_url("redis", "lock", name, route="lock-force"), form(token))
    assert 'id="ask-submit"' in page
    assert 'id="force-submit"' not in page
    assert "You need the permission coordination.force_release_lock" in page
    assert forced.status_code == HTTPStatus.FORBIDDEN
    assert now_held(name) == token


@pytest.mark.cases(ci=0)
@pytest.mark.parametrize(
    ("change", "said"),
    [
        ({"confirm": "000000"}, "to confirm"),
        ({"reason": "short"}, "10 to 500 characters"),
        ({"tokens": "1", "confirm": "1"}, ERROR_BANNER),
        ({"tokens": "", "confirm": "0"}, ERROR_BANNER),
    ],
)
def test_an_invalid_force_release_changes_nothing(
    name: str, change: dict[str, str], said: str
) -> None:
    token = taken(name)
    address = lock_url("redis", "lock", name, route="lock-force")
    response = signed_in(lock_operator()).post(address, form(token) | change, follow=True)
    assert said in response.content.decode()
    assert now_held(name) == token


def test_a_repeated_force_release_does_not_affect_the_next_holder(name: str) -> None:
    token = taken(name)
    client = signed_in(lock_operator())
    address = lock_url("redis", "lock", name, route="lock-force")
    response = client.post(address, form(token), follow=True)
    next_one = lock(name, ttl=30, renew=False, using="redis").acquire(wait=0)
    assert next_one is not None
    again = client.post(address, form(token), follow=True)

    assert f"Force-released token {token}" in response.content.decode()
    assert next_one.token > token
    assert ERROR_BANNER in again.content.decode()
    assert next_one.owner in again.content.decode()
    assert now_held(name) == next_one.token


@pytest.mark.parametrize("ending", ["\\{0}*", "\n<b>" + "x" * 300], ids=["symbols", "hashed"])
def test_a_lock_of_any_name_can_be_force_released(name: str, ending: str) -> None:
    grant = lock(name + ending, renew=False, using="redis").acquire()
    shown = grant.resource.name
    save(record(shown, holders=[held(grant.owner, grant.token)]))
    address = lock_url("redis", "lock", shown, route="lock-force")

    page = signed_in(lock_operator()).post(address, form(grant.token), follow=True).text

    assert f"Force-released token {grant.token}" in page
    assert escape(shown) in page
    assert now_held(name + ending) is None


def test_a_release_request_marks_the_lease_and_keeps_the_holder(name: str) -> None:
    token = taken(name)
    address = lock_url("redis", "lock", name, route="lock-ask")
    response = signed_in(lock_operator()).post(address, form(token), follow=True)
    (holder,) = lock(name, using="redis").info().holders
    assert "The holder was asked" in response.content.decode()
    assert holder.token == token
    assert holder.revoked_at is not None


@pytest.mark.cases(ci=0)
def test_force_releasing_a_semaphore_needs_all_displayed_tokens(name: str) -> None:
    grants = [
        semaphore(name, permits=2, ttl=30, renew=False, using="redis").acquire(wait=0)
        for _ in range(2)
    ]
    tokens = [each.token for each in grants if each is not None]
    save(record(name, kind="semaphore", holders=[held("a", token) for token in tokens]))
    address = lock_url("redis", "semaphore", name, route="lock-force")
    fields = {
        "tokens": ",".join(map(str, tokens)),
        "reason": REASON,
        "confirm": str(max(tokens))[-6:],
    }
    one_missing = signed_in(lock_operator()).post(
        address, fields | {"tokens": str(max(tokens))}, follow=True
    )
    done = signed_in(lock_operator("lena")).post(address, fields, follow=True)
    assert ERROR_BANNER in one_missing.content.decode()
    assert "Force-released token" in done.content.decode()
    assert semaphore(name, permits=2, using="redis").info().holders == ()


@pytest.mark.cases(ci=0)
@pytest.mark.parametrize("route", ["lock-ask", "lock-force"])
def test_an_unresponsive_store_shows_an_error_and_no_success(
    name: str, route: str, freeze_redis: Callable[[], None]
) -> None:
    token = taken(name)
    client = signed_in(lock_operator())
    freeze_redis()
    response = client.post(lock_url("redis", "lock", name, route=route), form(token), follow=True)
    text = response.content.decode()
    assert 'data-s="bad" role="status"' in text
    assert NOTHING_DONE in text
    assert "Force-released token" not in text


@pytest.mark.cases(ci=0)
def test_an_unconfigured_store_shows_an_error() -> None:
    save(record("a", store="elsewhere", holders=[held("x", 7)]))
    address = lock_url("elsewhere", "lock", "a", route="lock-force")
    text = signed_in(lock_operator()).post(address, form(7), follow=True).content.decode()
    assert "elsewhere" in text
    assert NOTHING_DONE in text
