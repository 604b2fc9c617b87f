"""Adjusting, resetting and deleting counters from the dashboard and the admin, on real stores."""

from __future__ import annotations

import re
from http import HTTPStatus
from typing import Any

import pytest
from django.test import Client
from django.urls import reverse

from coordination import counter
from coordination.base.admin.error_messages import NOTHING_DONE, UNKNOWN
from coordination.security.audit.tables import AuditEntry
from dashboard.format.links import counter_url
from tests.support.connections import frozen_redis
from tests.support.dashboard.counters import STORE, count, counter_operator, record
from tests.support.dashboard.page_content import ERROR_BANNER
from tests.support.dashboard.users import make_user, signed_in

freeze_redis = frozen_redis.freeze_redis

pytestmark = pytest.mark.django_db(transaction=True, databases=["default", "bank_a", "bank_b"])

REASON = "the stock was counted by hand, ticket 3390"


def adjusted(client: Client, name: str, store: str = STORE, **fields: str) -> Any:
    form = {"amount": "-2", "reason": REASON, "op_id": "page-1-a"} | fields
    return client.post(counter_url(store, name, route="counter-adjust"), form, follow=True)


def reset(client: Client, name: str, shown: int, **fields: str) -> Any:
    form = {"value": str(shown), "confirm": str(shown)[-6:], "reason": REASON, "op_id": "page-1-r"}
    address = counter_url(STORE, name, route="counter-reset")
    return client.post(address, form | fields, follow=True)


def now(name: str, **options: Any) -> int:
    return counter(name, using=STORE, **options).get()


@pytest.mark.cases(ci=0)
def test_no_action_without_post_permission_or_csrf() -> None:
    count("a", 5)
    someone = signed_in(make_user("vera", "view_transactionrecord", "resolve_transaction"))
    strict = Client(enforce_csrf_checks=True)
    strict.force_login(counter_operator())
    for route in ("counter-adjust", "counter-reset", "counter-delete"):
        address = counter_url(STORE, "a", route=route)
        form = {"amount": "1", "value": "5", "confirm": "5", "reason": REASON, "op_id": "x"}
        assert Client().post(address, form).status_code == HTTPStatus.FOUND
        assert someone.get(address).status_code == HTTPStatus.METHOD_NOT_ALLOWED
        assert someone.post(address, form).status_code == HTTPStatus.FORBIDDEN
        assert strict.post(address, form).status_code == HTTPStatus.FORBIDDEN
    assert now("a") == 5


@pytest.mark.cases(ci=0)
def test_adjust_and_reset_need_separate_permissions() -> None:
    count("a", 5)
    adjuster = signed_in(make_user("ada", "view_transactionrecord", "adjust_counter"))
    page = adjuster.get(counter_url(STORE, "a")).content.decode()
    assert 'id="adjust-submit"' in page
    assert 'id="reset-submit"' not in page
    assert reset(adjuster, "a", 5).status_code == HTTPStatus.FORBIDDEN
    assert "Adjusted by -2. The value is now 3." in adjusted(adjuster, "a").content.decode()


@pytest.mark.cases(ci=0)
def test_an_adjustment_sent_twice_counts_once_and_is_kept_with_its_reason() -> None:
    count("a", 5)
    client = signed_in(counter_operator())
    adjusted(client, "a")
    again = adjusted(client, "a").content.decode()

    assert "The value is now 3." in again
    assert now("a") == 3
    (change, *_) = counter("a", using=STORE).history(5)
    assert (change.amount, change.actor, change.reason) == (-2, "cora", REASON)


@pytest.mark.cases(ci=0)
@pytest.mark.parametrize(
    ("change", "said"),
    [
        ({"amount": ""}, "must be a whole number"),
        ({"amount": "1.5"}, "must be a whole number"),
        ({"amount": "9" * 20}, "must be a whole number"),
        ({"amount": "0"}, ERROR_BANNER),
        ({"reason": "short"}, "10 to 500 characters"),
        ({"amount": "-6"}, ERROR_BANNER),
        ({"op_id": "has*star"}, NOTHING_DONE),
    ],
)
def test_an_invalid_adjustment_changes_nothing(change: dict[str, str], said: str) -> None:
    count("a", 5, minimum=0)
    assert said in adjusted(signed_in(counter_operator()), "a", **change).content.decode()
    assert now("a") == 5


@pytest.mark.cases(ci=0)
def test_a_reset_writes_the_initial_value() -> None:
    count("a", -3, initial=10)
    client = signed_in(counter_operator())
    assert "Reset from 7. The value is now 10." in reset(client, "a", 7).content.decode()
    assert now("a", initial=10) == 10
    assert counter("a", using=STORE).history(1)[0].kind == "counter.reset"


@pytest.mark.cases(ci=0)
@pytest.mark.parametrize(
    ("change", "said"),
    [
        ({"confirm": "8"}, "to confirm"),
        ({"reason": "short"}, "10 to 500 characters"),
        ({"value": "8", "confirm": "8"}, ERROR_BANNER),
        ({"value": ""}, "Reload the page"),
    ],
)
def test_an_invalid_reset_changes_nothing(change: dict[str, str], said: str) -> None:
    count("a", 7)
    assert said in reset(signed_in(counter_operator()), "a", 7, **change).content.decode()
    assert now("a") == 7


def test_a_reset_does_not_discard_changes_made_after_page_load() -> None:
    count("a", 7)
    counter("a", using=STORE).add(1)
    assert ERROR_BANNER in reset(signed_in(counter_operator()), "a", 7).content.decode()
    assert now("a") == 8


@pytest.mark.cases(ci=0)
def test_an_unresponsive_store_reports_whether_the_change_applied(freeze_redis: Any) -> None:
    record("a", 7, store="redis")
    freeze_redis()
    page = adjusted(signed_in(counter_operator()), "a", store="redis").content.decode()
    assert UNKNOWN in page or NOTHING_DONE in page


def the_admin(client: Client, action: str, **fields: str) -> Any:
    return client.post(
        reverse("admin:coordination_counterrecord_changelist"),
        {"action": action, "_selected_action": f"{STORE} a"} | fields,
        follow=True,
    )


def carried(page: str) -> dict[str, str]:
    (found,) = re.findall(r'name="(shown:[^"]+)" value="([^"]+)"', page)
    return {found[0]: found[1]}


@pytest.mark.cases(ci=0)
def test_the_admin_adjusts_and_resets_with_a_reason() -> None:
    count("a", 5, initial=1)
    client = signed_in(counter_operator())
    asked = the_admin(client, "adjust").content.decode()
    assert 'name="amount"' in asked
    done = {"confirmed": "yes", "amount": "4", "reason": REASON} | carried(asked)
    for _ in range(2):
        assert re.search(r"\+4\b[^<]*\b10\b", the_admin(client, "adjust", **done).content.decode())

    asked = the_admin(client, "reset").content.decode()
    late = {"confirmed": "yes", "reason": REASON} | carried(asked)
    # The records lag behind the store and still show the old value.
    assert 'class="error"' in the_admin(client, "reset", **late).content.decode()
    assert now("a") == 10
    count("a", 0, initial=1)
    asked = the_admin(client, "reset").content.decode()
    done = {"confirmed": "yes", "reason": REASON} | carried(asked)
    assert re.search(r"\b10\b[^<]* 1\.", the_admin(client, "reset", **done).content.decode())


@pytest.mark.cases(ci=0)
def test_the_admin_rejects_read_only_users_and_invalid_amounts() -> None:
    count("a", 5)
    reader = make_user("vera", "view_counterrecord", is_staff=True)
    page = the_admin(signed_in(reader), "adjust", confirmed="yes", reason=REASON, amount="1")
    assert now("a") == 5
    assert "adjusted" not in page.content.decode()

    client = signed_in(counter_operator())
    fields = {"confirmed": "yes", "amount": "many", "reason": REASON}
    fields |= carried(the_admin(client, "adjust").content.decode())
    assert "must be a whole number" in the_admin(client, "adjust", **fields).content.decode()
    assert (
        "at least 10 characters"
        in the_admin(client, "adjust", **fields | {"reason": "short"}).content.decode()
    )
    assert now("a") == 5


def test_deleting_needs_the_displayed_value_and_is_audited() -> None:
    count("a", 5)
    client = signed_in(counter_operator())
    for shown, expected in (("4", 5), ("5", 0)):
        form = {"value": shown, "confirm": shown, "reason": REASON, "op_id": f"page-{shown}"}
        client.post(counter_url(STORE, "a", route="counter-delete"), form)
        assert now("a") == expected

    results = AuditEntry.objects.exclude(status="started").order_by("number")
    assert [(entry.action, entry.actor, entry.status) for entry in results] == [
        ("delete_counter", "cora", "refused"),
        ("delete_counter", "cora", "done"),
    ]


@pytest.mark.cases(ci=0)
def test_the_admin_deletes_once_if_the_form_is_sent_again() -> None:
    count("a", 5)
    client = signed_in(counter_operator())
    confirmation = the_admin(client, "delete_counter").content.decode()
    form = {"confirmed": "yes", "reason": REASON} | carried(confirmation)
    the_admin(client, "delete_counter", **form)
    assert counter("a", using=STORE).add(5) == 5
    the_admin(client, "delete_counter", **form)
    assert now("a") == 5
