"""Permissions, input validation and escaping on the overview and transaction pages."""

import re
from http import HTTPStatus

import pytest
from django.db.models.functions import Now
from django.test import Client, RequestFactory
from django.urls import reverse
from django.views.defaults import server_error

from coordination.base.observer.records import Verdict, Violation
from coordination.transactions.observe.records import TransactionRecord
from coordination.transactions.stores.tables import Branch, Transaction
from dashboard import panels
from dashboard.format.problems import with_symptoms
from tests.support.dashboard import caches, queues
from tests.support.dashboard.interventions import interventions
from tests.support.dashboard.page_content import ERROR_BANNER
from tests.support.dashboard.transactions import Story, heuristic, in_doubt, many, observe
from tests.support.dashboard.users import make_user, operator, signed_in, viewer
from tests.support.health import all_processes_running

pytestmark = pytest.mark.django_db(transaction=True, databases=["default", "bank_a", "bank_b"])

REASON = "the gateway is gone, ticket 3390"
XSS = (
    "<script>alert(1)</script>",
    '"><img src=x onerror=alert(1)>',
    "';alert(1)//",
    "</script><svg onload=alert(1)>",
    "javascript:alert(1)",
    "{{7*7}}${7*7}",
)


def pages(gid: str) -> dict[str, str]:
    return {
        "overview": reverse("dashboard:overview"),
        "transactions": reverse("dashboard:transactions"),
        "transaction": reverse("dashboard:transaction", args=[gid]),
        "transaction-events": reverse("dashboard:transaction-events", args=[gid]),
        "verdict": reverse("dashboard:verdict", args=["atomicity"]),
        "interventions": reverse("dashboard:interventions"),
        "lab": reverse("dashboard:lab"),
    }


def actions(gid: str) -> dict[str, str]:
    return {
        "retry": reverse("dashboard:transaction-retry", args=[gid]),
        "resolve": reverse("dashboard:transaction-resolve", args=[gid]),
        "retry all": reverse("dashboard:transaction-retry-all", args=[gid]),
        "heuristic": reverse("dashboard:transaction-acknowledge", args=[gid]),
        "acknowledge": reverse("dashboard:verdict-acknowledge", args=["atomicity"]),
    }


@pytest.mark.cases(ci=0)
def test_every_page_requires_a_login_and_the_view_permission() -> None:
    story = Story().committed()
    observe(story)
    stranger, nobody, someone = Client(), signed_in(make_user("nobody")), signed_in(viewer())
    for name, address in pages(story.gid).items():
        sent = stranger.get(address)
        assert sent.status_code == HTTPStatus.FOUND, name
        assert sent["Location"].startswith("/login/?next="), name
        assert nobody.get(address).status_code == HTTPStatus.FORBIDDEN, name
        seen = someone.get(address)
        assert seen.status_code == HTTPStatus.OK, name
        assert "no-store" in seen["Cache-Control"], name


@pytest.mark.cases(ci=0)
def test_no_action_without_post_permission_or_csrf() -> None:
    story = in_doubt()
    observe(story)
    someone = signed_in(viewer())
    strict = Client(enforce_csrf_checks=True)
    strict.force_login(operator())
    for name, address in actions(story.gid).items():
        assert Client().post(address).status_code == HTTPStatus.FOUND, name
        assert someone.get(address).status_code == HTTPStatus.METHOD_NOT_ALLOWED, name
        assert someone.post(address, {"reason": REASON}).status_code == HTTPStatus.FORBIDDEN, name
        assert strict.post(address, {"reason": REASON}).status_code == HTTPStatus.FORBIDDEN, name


def test_logout_needs_post() -> None:
    client = signed_in(viewer())
    assert client.get(reverse("dashboard:logout")).status_code == HTTPStatus.METHOD_NOT_ALLOWED
    assert client.post(reverse("dashboard:logout"))["Location"] == "/login/"
    assert client.get("/").status_code == HTTPStatus.FOUND


def test_a_transaction_of_a_node_with_an_underscore_has_a_page():
    observe(story := Story(gid="my_site-0000abcd-0123456789abcdef").committed())
    client = signed_in(viewer())
    assert f'href="/transactions/{story.gid}/"' in client.get("/transactions/").text
    assert client.get(f"/transactions/{story.gid}/").status_code == HTTPStatus.OK
    assert client.get("/find", {"q": story.gid})["Location"] == f"/transactions/{story.gid}/"


def test_unknown_things_are_404() -> None:
    client = signed_in(viewer())
    for address in ("/transactions/bank-0-0/", "/verdicts/luck/", "/nowhere/"):
        assert client.get(address).status_code == HTTPStatus.NOT_FOUND


@pytest.mark.cases(ci=0)
@pytest.mark.parametrize("query", ["-stat:x", '"open', "age:never", "x" * 600, "a " * 40])
def test_an_invalid_filter_renders_the_page_with_an_error(query: str) -> None:
    response = signed_in(viewer()).get("/transactions/", {"q": query})
    text = response.content.decode()

    assert response.status_code == HTTPStatus.OK
    assert "filter-error" in text
    assert "Clear the filter" in text


def test_an_added_term_is_appended_to_the_filter_in_the_url() -> None:
    response = signed_in(viewer()).get("/transactions/", {"q": "name:bank.*", "add": "age:>30s"})
    assert response["Location"] == "/transactions/?q=name%3Abank.%2A+age%3A%3E30s"


@pytest.mark.cases(ci=0)
@pytest.mark.parametrize("cursor", ["x", "o.1", "u.99999999999999999999.a", "o.1.<script>"])
def test_a_broken_cursor_shows_the_first_page(cursor: str) -> None:
    observe(Story().committed())
    response = signed_in(viewer()).get("/transactions/", {"older": cursor})
    assert response.context["live"] is True


@pytest.mark.cases(ci=0)
def test_a_long_list_is_cut_into_pages() -> None:
    observe(*many(60))
    first = signed_in(viewer()).get("/transactions/")
    assert len(first.context["rows"]) == 50
    second = signed_in(viewer("eva")).get(first.context["older"])
    assert len(second.context["rows"]) == 10
    assert second.context["live"] is False


def test_a_resolve_button_is_shown_disabled_with_its_reason() -> None:
    undecided, decided = in_doubt(), Story().voted(1).voted(2).decided("committed")
    observe(undecided, decided)
    for user, story, reason in (
        (viewer(), undecided, "You need the permission coordination.resolve_transaction."),
        (operator(), decided, "The transaction is already decided"),
    ):
        text = signed_in(user).get(f"/transactions/{story.gid}/").content.decode()
        assert f'data-open="resolve" disabled title="{reason}"' in text
        assert '<dialog class="dlg" id="resolve"' not in text


def begin_undecided() -> str:
    """Submit a real transaction whose branches never vote."""
    from coordination import distributed_transaction

    tx = distributed_transaction("held", deadline=60, wait=False)
    tx.enlist("bank.a.deposit", account=1, cents=5)
    tx.enlist("bank.b.deposit", account=2, cents=5)
    tx.submit()
    observe()
    assert tx.gid is not None
    return tx.gid


@pytest.mark.cases(ci=0)
@pytest.mark.parametrize(
    ("change", "said"),
    [
        ({"confirm": "wrong!"}, "to confirm"),
        ({"reason": "short"}, "10 to 500 characters"),
        ({"outcome": "both"}, "Choose commit or abort"),
        ({"outcome": "committed"}, ERROR_BANNER),
    ],
)
def test_an_invalid_resolution_changes_nothing(change: dict[str, str], said: str) -> None:
    gid = begin_undecided()
    client = signed_in(operator())
    form = {"outcome": "aborted", "confirm": gid[-6:], "reason": REASON} | change
    response = client.post(f"/transactions/{gid}/resolve", form, follow=True)
    observe()

    assert said in response.content.decode()
    assert TransactionRecord.objects.get(gid=gid).outcome is None


@pytest.mark.cases(quick="all", ci=0)
def test_an_operator_aborts_a_transaction_once_and_is_recorded() -> None:
    gid = begin_undecided()
    client = signed_in(operator())
    form = {"outcome": "aborted", "confirm": gid[-6:], "reason": REASON}
    response = client.post(f"/transactions/{gid}/resolve", form, follow=True)
    client.post(f"/transactions/{gid}/resolve", form)
    observe()
    overview = client.get("/").content.decode()

    assert "The transaction is now aborted." in response.content.decode()
    assert TransactionRecord.objects.get(gid=gid).outcome == "aborted"
    assert "otto" in overview
    assert REASON in overview


def test_retry_sends_again_and_is_recorded() -> None:
    gid = begin_undecided()
    response = signed_in(operator()).post(f"/transactions/{gid}/retry", follow=True)
    assert "Retried the pending requests." in response.content.decode()


@pytest.mark.cases(ci=0)
def test_a_stuck_transaction_is_explained_and_all_can_be_retried() -> None:
    gid = begin_undecided()
    Transaction.objects.filter(gid=gid).update(deadline_at="2020-01-01T00:00Z")
    shown = signed_in(viewer()).get(f"/transactions/{gid}/").content.decode()
    assert "the abort after its deadline" in shown
    assert "Retry all transactions" not in shown

    client = signed_in(operator())
    assert "Retry all transactions" in client.get(f"/transactions/{gid}/").content.decode()
    response = client.post(f"/transactions/{gid}/retry-all", follow=True)
    assert "Transactions retried: 1." in response.content.decode()


@pytest.mark.cases(ci=0)
def test_a_heuristic_outcome_is_acknowledged_from_its_page() -> None:
    gid = begin_undecided()
    Transaction.objects.filter(gid=gid).update(outcome="aborted", ended_at=Now(), heuristic="mixed")
    Branch.objects.filter(transaction=gid).update(actual="heuristic_commit")
    TransactionRecord.objects.filter(gid=gid).update(ended_at=Now(), heuristic="mixed")
    client = signed_in(operator())
    assert "to be acknowledged" in client.get(f"/transactions/{gid}/").content.decode()

    short = client.post(f"/transactions/{gid}/acknowledge", {"reason": "ok"}, follow=True)
    assert "10 to 500 characters" in short.content.decode()
    response = client.post(f"/transactions/{gid}/acknowledge", {"reason": REASON}, follow=True)
    assert "Acknowledged 2 violations." in response.content.decode()
    assert "to be acknowledged" not in response.content.decode()


def broken(gid: str, **fields: object) -> Violation:
    Verdict.objects.update_or_create(
        name="atomicity",
        defaults={"state": "VIOLATED", "checked": 9, "violations": 1, "period_s": 1.0},
    )
    return Violation.objects.create(
        verdict="atomicity",
        gid=gid,
        branch_seq=2,
        kind="missing_witness",
        sentence="bank.b.deposit on bank_b committed and left no witness",
        evidence={"database": "bank_b", "witness": None},
        **fields,
    )


@pytest.mark.cases(ci=0)
def test_interventions_are_found_by_any_of_their_words() -> None:
    for number in range(1, 61):
        actor = "otto" if number % 2 else "vera"
        interventions(1, first=number, actor=actor, action="retry_transaction")
    client = signed_in(viewer())

    def shown(**asked: object) -> list[int]:
        response = client.get("/interventions/", asked, follow=True)
        return [item.row.id for item in response.context["rows"]]

    assert shown() == list(range(60, 10, -1))
    assert shown(q="otto retry ticket 7") == [57, 47, 37, 27, 17, 7]


@pytest.mark.cases(ci=0)
def test_the_overview_counts_unacknowledged_violations() -> None:
    broken("bank-1")
    Verdict.objects.update(violations=12, acknowledged=11)
    assert "12 open violations" in signed_in(viewer()).get("/").content.decode()


@pytest.mark.cases(ci=0)
def test_a_violation_stays_red_with_its_evidence_until_it_is_acknowledged() -> None:
    story = heuristic()
    observe(story)
    violation = broken(story.gid)
    client = signed_in(operator())
    shown = client.get("/verdicts/atomicity/").content.decode()
    short = client.post(
        "/verdicts/atomicity/acknowledge", {"violations": violation.pk, "reason": "ok"}, follow=True
    )
    assert violation.sentence in shown
    assert "bank_b" in shown
    assert "VIOLATED" in client.get("/").content.decode()
    assert "10 to 500 characters" in short.content.decode()

    client.post("/verdicts/atomicity/acknowledge", {"violations": violation.pk, "reason": REASON})
    violation.refresh_from_db()
    assert violation.acknowledged_by == "otto"
    assert violation.acknowledged_reason == REASON


@pytest.mark.cases(quick="all")
def test_no_verdict_and_a_late_verdict_are_not_green() -> None:
    client = signed_in(viewer())
    assert "UNPROVEN" in client.get("/").content.decode()
    Verdict.objects.create(
        name="atomicity",
        state="HOLDS",
        checked=5,
        period_s=1.0,
        checked_at="2026-01-01T00:00:00Z",
    )
    late = client.get("/verdicts/atomicity/").content.decode()
    assert "The auditor has not reported" in late
    assert 'data-s="unknown"' in late


@pytest.mark.cases(ci=0)
@pytest.mark.parametrize("name", XSS)
def test_names_are_escaped(name: str) -> None:
    story = Story((name, "bank_a"), name=name, key=name, args={"note": name}).refused(name)
    observe(story)
    broken(story.gid, acknowledged_reason=name)
    client = signed_in(operator())
    panels.register("xss", name, lambda: [{"label": name, "value": name, "state": name}])
    try:
        for address in (*pages(story.gid).values(), f"/transactions/?q={name}"):
            response = client.get(address)
            if "html" not in response["Content-Type"]:
                continue
            assert not re.search(
                r"<(?:script>alert|img src=x|svg onload)", response.content.decode()
            )
    finally:
        panels.unregister("xss")


def test_the_csp_forbids_inline_code_except_the_import_map() -> None:
    response = signed_in(viewer()).get("/")
    policy, text = response["Content-Security-Policy"], response.content.decode()
    nonce = re.search(r"'nonce-([^']+)'", policy)

    assert nonce is not None
    assert "unsafe" not in policy
    assert f'<script type="importmap" nonce="{nonce[1]}">' in text
    assert not re.search(
        r"\s(?:style|on[a-z]+)=", re.sub(r"<script.*?</script>", "", text, flags=re.DOTALL)
    )


@pytest.mark.cases(ci=0)
def test_a_panel_that_fails_shows_unknown_and_breaks_nothing() -> None:
    def fail() -> list[dict[str, str]]:
        raise RuntimeError("no")

    panels.register("fails", "Broken panel", fail)
    try:
        assert signed_in(viewer()).get("/").status_code == HTTPStatus.OK
        assert [panel.rows[0].value for panel in panels.read() if panel.key == "fails"] == [
            "unknown"
        ]
    finally:
        panels.unregister("fails")


def test_the_500_page_needs_no_server_and_links_to_readyz() -> None:
    page = server_error(RequestFactory().get("/")).content.decode()
    assert f'href="{reverse("readyz")}"' in page


def test_the_overview_lists_the_problems_of_queues_and_caches() -> None:
    queues.record("mails", ready=4, oldest_s=90)
    queues.record("bills", dead=2)
    queues.record("bills.dlq", ready=2, oldest_s=90)
    balance = {"acknowledged": 9, "database": 2, "journal": 7, "dead": 0, "missing": 0}
    caches.record("stock", policy="write-back", journal=balance | {"oldest_s": 90.0})
    caches.record("rates", policy="write-back", journal=balance | {"oldest_s": 0.4})
    with all_processes_running():
        page = signed_in(viewer()).get(reverse("dashboard:overview"))
    found = {problem.key for problem in with_symptoms(page.context["health"])}
    assert found >= {
        ("dead_letters", "redis bills"),
        ("consumer_missing", "redis mails"),
        ("cache_unflushed", "stock"),
    }
    assert ("cache_unflushed", "rates") not in found
    assert 'href="/dead-letters/redis/bills"' in page.text
