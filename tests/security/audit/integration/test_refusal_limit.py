"""Refused requests cannot grow the audit log without bound."""

from collections import Counter

import pytest

from coordination.security.audit.actions import Action
from coordination.security.audit.api import intervention, origin
from coordination.security.audit.results import ONE_CHANGE
from coordination.security.audit.tables import AuditEntry
from tests.support.dashboard.users import make_user, signed_in

pytestmark = pytest.mark.django_db(transaction=True)


def test_each_users_refusals_are_limited_but_not_their_actions(monkeypatch, caplog):
    monkeypatch.setattr("coordination.security.audit.repository.REFUSALS_MAX", 3)
    for name in ("mallory", "trudy"):
        client = signed_in(make_user(name))
        for number in range(6):
            assert client.post(f"/release-forced/redis/lock/n{number}").status_code == 403
    details = {"object": "lock", "name": "n", "actor": "trudy", "reason": "allowed"}
    with origin("dashboard"), intervention(Action.REVOKE_LOCK, **details) as record:
        record.counts = ONE_CHANGE

    entries = AuditEntry.objects.filter(actor__in=("mallory", "trudy")).order_by("number")
    assert Counter(each.actor for each in entries) == {"mallory": 3, "trudy": 5}
    assert ["only logged" in each.error for each in entries[:3]] == [False, False, True]
    assert "'n5' by 'mallory'" in caplog.text
