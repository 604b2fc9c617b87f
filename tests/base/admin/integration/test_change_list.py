"""The admin's lists cover a stated window, which limits no status, name, date or action."""

from datetime import UTC, datetime

import pytest
from django.contrib import admin
from django.urls import reverse

from coordination.base.admin import windows
from coordination.queues.observe.records import MessageRecord
from coordination.transactions.stores.tables import Transaction
from tests.support.dashboard.users import make_user, signed_in

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.cases(oldest="all")]
LIST = "admin:coordination_transaction_changelist"
GIDS = [f"shop-00000000-{number:016}" for number in range(6)]


@pytest.fixture
def client(monkeypatch):
    """Store a transaction for each of six months. The oldest two need attention."""
    monkeypatch.setattr(windows, "WINDOW_ROWS", 2)
    for number, gid in enumerate(GIDS):
        at = datetime(2025, 1 + number, 15, 12, tzinfo=UTC)
        ended = {"ended_at": at, "outcome": "committed"}
        Transaction.objects.create(
            gid=gid,
            name="order",
            key=f"key-{number}",
            protocol="2pc",
            node="shop",
            pending=0,
            unfinished=0,
            created_at=at,
            deadline_at=at,
            heuristic="mixed" if number == 1 else "",
            **(ended if number else {"next_at": at}),
        )
    return signed_in(make_user("root", is_staff=True, is_superuser=True))


def listed(client, query):
    page = client.get(reverse(LIST) + query)
    return [GIDS.index(row.gid) for row in page.context["cl"].result_list]


@pytest.mark.cases(quick=1)
def test_list_states_its_window_and_links_to_more(client):
    page = client.get(reverse(LIST))

    assert "covers the 2 most recent rows" in page.text
    assert listed(client, "") == [5, 4, 1, 0]
    assert listed(client, "?q=order&o=5&_facets=True") == [0, 1, 4, 5]
    assert listed(client, page.context["cl"].wider_url) == [5, 4, 3, 2, 1, 0]
    assert "not a valid window" in client.get(reverse(LIST), {"window": "x"}, follow=True).text


def test_status_id_and_date_reach_beyond_the_window(client):
    assert listed(client, "?standing=undecided") == [0]
    assert listed(client, f"?q={GIDS[2]}") == [2]
    assert listed(client, "?q=key-2") == [2]
    assert "created_at__month=3" in client.get(reverse(LIST)).text
    assert listed(client, "?created_at__year=2025&created_at__month=3") == [2]


def test_status_filter_of_messages_covers_a_stated_window(client):
    fields = {"key": "redis mail", "changed_at": datetime.now(UTC), "event_id": 1, "life": []}
    for number, state in enumerate(["waiting", "acked", "waiting"]):
        MessageRecord.objects.create(message=f"m{number}", state=state, **fields)

    page = client.get("/admin/coordination/messagerecord/?standing=waiting")

    assert [row.message for row in page.context["cl"].result_list] == ["m2"]
    assert "covers the 2 most recent rows" in page.text


def test_actions_ignore_the_window(client):
    for select_across, expected in (("0", GIDS[2:3]), ("1", GIDS)):
        form = {"action": "retry_now", "_selected_action": GIDS[2], "select_across": select_across}
        page = client.post(reverse(LIST), form | {"index": "0"})
        assert [row["record"].gid for row in page.context["rows"]] == expected


def test_every_table_that_grows_has_a_window():
    pages = admin.site._registry.items()
    whole = {model.__name__ for model, page in pages if getattr(page, "window_column", None) == ""}
    assert whole == {"CacheRecord", "QueueRecord", "ScheduleRow"}


def test_no_list_begins_with_an_id():
    first_columns = {
        getattr(page.list_display[0], "__name__", "") for page in admin.site._registry.values()
    }
    assert not first_columns & {"id", "gid", "transaction_id", "message", "token"}
