"""The audit log's pages, the recent actions of other pages, and READ_ONLY's buttons."""

import re

import pytest
from django.contrib.admin.utils import quote

from coordination.security.audit.tables import AuditEntry
from dashboard.history.markers import read_markers
from tests.support.dashboard import counters
from tests.support.dashboard.interventions import every_result, interventions
from tests.support.dashboard.users import make_user, signed_in

pytestmark = pytest.mark.django_db(transaction=True, databases=["default", "bank_a", "bank_b"])
URL, REASON = "/interventions/", "the stock was counted by hand"


@pytest.fixture
def root():
    return signed_in(make_user("root", is_staff=True, is_superuser=True))


def exported(client, query=""):
    return client.get(URL, {"format": "json", "q": query}).json()["rows"]


@pytest.mark.cases(ci=0)
def test_action_is_listed_once_with_its_states_without_the_observer(root):
    counters.count("stock", 5)
    form = {"amount": 2, "reason": REASON}
    root.post("/counter-adjusted/database/stock", form, REMOTE_ADDR="192.0.2.7")
    root.post("/counter-adjusted/database/stock", form | {"reason": "short"})

    refused, done = exported(root)
    assert (done["operator"], done["via"], done["address"]) == ("root", "dashboard", "192.0.2.7")
    assert (done["result"], done["before"]["value"], done["after"]) == ("done", 5, {"value": 7})
    assert (refused["result"], refused["key"]) == ("refused", "database stock")
    assert 'href="/counters/database/stock"' in root.get(URL).text
    (recent,) = root.get("/").context["data"]["overview"]["interventions"]
    assert (recent["action"], recent["reason"]) == ("Adjust counter", REASON)
    assert "address" not in recent
    for key, count in (("database stock", 1), ("redis stock", 0)):
        assert len(read_markers("default", 0, 2**42, "counters", key)["interventions"]) == count
    counters.observe()
    assert exported(root) == [refused, done]


def test_invalid_form_is_recorded_untranslated_in_the_dashboard_and_the_admin(root):
    row = counters.record("stock", 5)
    form = {"action": "adjust", "_selected_action": row.pk, "confirmed": 1, "amount": "x"}
    for url in ("/counter-adjusted/redis/stock", "/admin/coordination/counterrecord/"):
        for reason in (REASON, "short"):
            root.post(url, form | {"reason": reason}, HTTP_ACCEPT_LANGUAGE="zh-hans")

    entries = AuditEntry.objects.all()
    assert [(each.status, each.name) for each in entries] == [("refused", "stock")] * 4
    assert all(re.match("[A-Z][a-z]+ ", each.error) for each in entries)


@pytest.mark.cases(ci=0)
def test_results_are_labelled_and_filtered(root):
    every_result()

    page, admin_page = root.get(URL).text, root.get("/admin/coordination/auditentry/").text

    for label in ("Done", "Refused", "Failed", "Outcome unknown", "No result recorded", "Imported"):
        assert f"{label}</span>" in page
        assert f"{label}</td>" in admin_page
    assert "This list is not live" in page
    for result in ("done", "refused", "failed", "unknown", "none", "imported"):
        assert [row["result"] for row in exported(root, f"result:{result}")] == [result]
    assert len(exported(root, "via:admin address:192.0.2.*")) == 1
    listed = root.get("/admin/coordination/auditentry/", {"outcome": "done"}).context["cl"]
    (done,) = listed.result_list
    assert "released_tokens" in root.get(f"/admin/coordination/auditentry/{done.pk}/change/").text


@pytest.mark.cases(ci=0)
@pytest.mark.parametrize("kind", ["lock", "queue", "counter", "cache", "transaction", "other"])
def test_any_name_is_escaped_and_secrets_are_masked(root, kind):
    before = {"store": "a b/c", "kind": "<i>"}
    interventions(1, object=kind, name="<b>\n/../", before=before, error="password=hunter2")

    for text in (root.get(URL).text, root.get("/").text):
        assert "<b>\n" not in text
        assert "hunter2" not in text


def test_read_only_disables_the_buttons_and_says_why(root, settings):
    row = counters.record("stock", 5)
    settings.COORDINATION = settings.COORDINATION | {"READ_ONLY": True}
    listing = "/admin/coordination/counterrecord/"

    for url in ("/counters/redis/stock", f"{listing}{quote(row.pk)}/change/"):
        assert root.get(url).text.count('disabled title="Concord is read-only') >= 2
    page = root.get(listing).text
    assert "Concord is read-only" in page
    assert '<option value="adjust"' not in page
