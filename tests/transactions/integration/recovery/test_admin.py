"""The Django admin shows rows read-only; its actions need a reason and use the register."""

import re

import pytest
from django.contrib.auth.models import Permission, User
from django.test import Client
from django.urls import reverse
from django.utils.html import strip_tags

from coordination import distributed_transaction
from coordination.base.observer.tables import Event
from coordination.transactions.stores.tables import Branch, Transaction
from tests.support.databases import WITH_LEDGERS

pytestmark = WITH_LEDGERS
LIST = "admin:coordination_transaction_changelist"
REASON = "the caller died and will not come back"


@pytest.fixture
def undecided(settings: object) -> Transaction:
    """Return a transaction whose branches wait for workers that are not running."""
    tx = distributed_transaction("stuck", deadline=600, wait=False)
    tx.enlist("bank.a.deposit", account=2, cents=1)
    tx.enlist("bank.b.deposit", account=1, cents=1)
    tx.submit()
    return Transaction.objects.get(gid=tx.gid)


def operator(*codenames: str) -> Client:
    user = User.objects.create_user("op", password="pw", is_staff=True)
    user.user_permissions.set(Permission.objects.filter(codename__in=codenames))
    client = Client()
    client.force_login(user)
    return client


def act(client: Client, action: str, row: Transaction, **fields: str) -> object:
    data = {"action": action, "_selected_action": row.gid, **fields}
    return client.post(reverse(LIST), data, follow=True)


def test_pages_show_rows_and_offer_no_editing(undecided: Transaction) -> None:
    client = operator("view_transaction", "view_branch")

    page = client.get(reverse("admin:coordination_transaction_change", args=[undecided.gid]))
    add = client.get(reverse("admin:coordination_transaction_add"))
    branches = client.get(reverse("admin:coordination_branch_changelist"))

    assert page.status_code == 200
    assert b"bank.a.deposit" in page.content
    assert b'name="_save"' not in page.content
    assert add.status_code == 403
    assert b"bank.b.deposit" in branches.content


class StaleReplica:
    """A router that reads Concord's models from a database without their rows."""

    def db_for_read(self, model, **hints):
        return "bank_a" if model._meta.app_label == "coordination" else None


def test_branches_of_a_transaction_are_not_read_from_a_replica(undecided, settings) -> None:
    client = operator("view_transaction", "view_branch")
    settings.DATABASE_ROUTERS = [StaleReplica()]

    page = client.get(reverse("admin:coordination_transaction_change", args=[undecided.gid]))

    assert b"bank.a.deposit" in page.content


@pytest.mark.parametrize("standing", ["undecided", "unfinished", "ended", "heuristic"])
def test_rows_are_filtered_by_state(undecided: Transaction, standing: str) -> None:
    page = operator("view_transaction").get(reverse(LIST), {"standing": standing})

    assert page.status_code == 200
    assert (undecided.gid.encode() in page.content) == (standing == "undecided")


def test_actions_need_the_permission_to_resolve(undecided: Transaction) -> None:
    client = operator("view_transaction")

    act(client, "abort_in_doubt", undecided, confirmed="yes", reason=REASON)

    undecided.refresh_from_db()
    assert undecided.outcome is None


def test_an_action_asks_for_a_reason_before_it_acts(undecided: Transaction) -> None:
    client = operator(
        "view_transaction", "resolve_transaction", "retry_transaction", "acknowledge_violation"
    )

    asked = act(client, "abort_in_doubt", undecided)
    short = act(client, "abort_in_doubt", undecided, confirmed="yes", reason="because")

    undecided.refresh_from_db()
    assert undecided.gid.encode() in asked.content  # type: ignore[attr-defined]
    assert b"Abort: 1 transaction \xc2\xb7 Concord" in asked.content  # type: ignore[attr-defined]
    assert b"at least 10 characters" in short.content  # type: ignore[attr-defined]
    assert undecided.outcome is None


def test_abort_goes_through_the_register_and_is_recorded(undecided: Transaction) -> None:
    client = operator(
        "view_transaction", "resolve_transaction", "retry_transaction", "acknowledge_violation"
    )

    act(client, "abort_in_doubt", undecided, confirmed="yes", reason=REASON)

    undecided.refresh_from_db()
    event = Event.objects.get(name=undecided.gid, kind="transaction.resolved")
    assert (undecided.outcome, undecided.decided_by) == ("aborted", "op")
    assert (event.data["action"], event.data["reason"], event.actor) == ("abort", REASON, "op")


def test_commit_with_missing_votes_is_rejected(undecided: Transaction) -> None:
    client = operator(
        "view_transaction", "resolve_transaction", "retry_transaction", "acknowledge_violation"
    )

    page = act(client, "commit_in_doubt", undecided, confirmed="yes", reason=REASON)

    undecided.refresh_from_db()
    assert b"2 votes are missing" in page.content  # type: ignore[attr-defined]
    assert undecided.outcome is None


def test_concurrent_decision_is_kept_and_reported() -> None:
    with distributed_transaction("move") as tx:
        tx.enlist("test.a.add", cents=-1)
        tx.enlist("test.b.add", cents=1)
    row = Transaction.objects.get(gid=tx.gid)
    client = operator(
        "view_transaction", "resolve_transaction", "retry_transaction", "acknowledge_violation"
    )

    page = act(client, "abort_in_doubt", row, confirmed="yes", reason=REASON)

    row.refresh_from_db()
    assert row.outcome == "committed"
    assert b"was already committed" in page.content  # type: ignore[attr-defined]


def test_retry_now_makes_every_unfinished_branch_due(undecided: Transaction) -> None:
    Branch.objects.filter(transaction=undecided).update(next_at="2100-01-01T00:00:00Z")
    client = operator(
        "view_transaction", "resolve_transaction", "retry_transaction", "acknowledge_violation"
    )

    act(client, "retry_now", undecided, confirmed="yes", reason=REASON)

    assert not Branch.objects.filter(transaction=undecided, next_at__isnull=False).exists()
    assert Event.objects.filter(name=undecided.gid, kind="branch.sent").count() == 2


def test_abort_warns_only_of_a_pivot_without_a_vote(undecided, admin_client) -> None:
    assert "pivot" not in act(admin_client, "abort_in_doubt", undecided).text

    Branch.objects.filter(seq=2).update(form="pivot")

    assert "A pivot without a vote" in act(admin_client, "abort_in_doubt", undecided).text


def test_pages_of_a_block_have_no_terms_of_the_protocol(undecided, admin_client) -> None:
    for branch in Branch.objects.all():
        branch.participant = f"concord.atomic:{branch.using}"
        branch.save()
    Transaction.objects.update(reason="deadline 10 s passed before concord.atomic:bank_a voted")

    detail = admin_client.get(reverse("admin:coordination_transaction_change", args=[undecided.pk]))
    dialog = act(admin_client, "abort_in_doubt", undecided)
    branches = admin_client.get(reverse("admin:coordination_branch_changelist"))

    jargon = r"(?i)concord\.atomic|register|\bxa\b"
    assert "before bank_a could commit" in detail.text
    assert re.findall(f"{jargon}|vote|pivot", strip_tags(detail.text + dialog.text)) == []
    assert re.findall(jargon, strip_tags(branches.text)) == []
