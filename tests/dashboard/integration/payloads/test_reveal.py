"""Revealing a masked value needs a permission and a POST, and is recorded in the audit log."""

import pytest
from django.test import Client

from coordination.security.audit.tables import AuditEntry
from tests.support.dashboard.secret_scene import PAYLOAD, SECRET, send_secret
from tests.support.dashboard.users import make_user, signed_in
from tests.support.databases import ALIASES
from tests.support.django_tasks import task_bodies

pytestmark = [pytest.mark.django_db(transaction=True, databases=ALIASES), pytest.mark.cases(ci=0)]

REASON = "the login fails, ticket 4410"
VIEW = [f"view_{model}" for model in ("transactionrecord", "transaction", "branch")]
VIEW += ["view_lockrecord", "view_messagerecord"]


@pytest.fixture
def forms(database, name):
    """Return the address and the fields of every kind of request that reveals the secret."""
    scene = send_secret()
    names = scene.names | {"task": task_bodies.echo.using(queue_name=name).enqueue(PAYLOAD).id}
    export = f"/queue-export/redis/{scene.name}"
    return [
        *((f"/reveal/{kind}", {"name": each, "reason": REASON}) for kind, each in names.items()),
        *((page, {"_reveal": "1", "reason": REASON}) for page in scene.admin_pages.values()),
        (export, {"scope": "dead_letters", "unmasked": "1"}),
    ]


def statuses(actor):
    entries = AuditEntry.objects.filter(action="view_payload", actor=actor).order_by("pk")
    assert SECRET not in str(list(entries.values()))
    return [entry.status for entry in entries]


def test_reveal_is_audited_uncached_and_allowed_while_read_only(forms, settings):
    settings.COORDINATION = {**settings.COORDINATION, "READ_ONLY": True}
    client = signed_in(make_user("rita", "view_payload", *VIEW, is_staff=True))
    for address, fields in forms:
        response = client.post(address, fields)
        assert SECRET in response.text, address
        assert "no-store" in response["Cache-Control"]
        assert SECRET not in client.get(address, fields, follow=True).text
    assert statuses("rita") == ["started", "done"] * len(forms)


def test_reveal_is_refused_without_permission_csrf_token_or_reason(forms):
    unauthorized = signed_in(make_user("vera", *VIEW, is_staff=True))
    user = make_user("rita", "view_payload", *VIEW, is_staff=True)
    strict, careless = Client(enforce_csrf_checks=True), signed_in(user)
    strict.force_login(user)
    for address, fields in forms:
        for client in unauthorized, strict:
            assert client.post(address, fields).status_code == 403, address
        if "reason" in fields:
            page = careless.post(address, fields | {"reason": "why"}, follow=True)
            assert "Enter a reason" in page.text
            assert SECRET not in page.text
    assert statuses("vera") == ["refused"] * len(forms)
    assert statuses("rita").count("refused") == len(forms) - 1


def test_reveal_of_a_malformed_or_unknown_name_is_a_clear_error():
    client = signed_in(make_user("rita", "view_payload", *VIEW))
    for kind, bad in ("lock", "x"), ("transaction", "A B"), ("task", "\0"), ("counter", "x"):
        assert client.post(f"/reveal/{kind}", {"name": bad, "reason": REASON}).status_code == 400
    page = client.post("/reveal/lock", {"name": "redis lock gone", "reason": REASON})
    assert "No masked value was found." in page.text
