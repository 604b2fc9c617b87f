"""The queue list's filters and paging, and the detail pages of a queue and a message."""

import re
from collections.abc import Callable
from functools import partial
from http import HTTPStatus

import pytest
from django.test import Client

from coordination import consumer, queue
from coordination.health.types import Health
from coordination.queues import declared_consumers
from coordination.queues.bulk.tables import BulkAction, BulkState
from coordination.queues.observe.records import QueueRecord
from dashboard.format.links import message_url, queue_url
from dashboard.format.timestamps import now_ms
from dashboard.limits import PAGE_ROWS, RATE_BUCKETS, SPARK_BUCKETS
from dashboard.lists.filters import parse_filter
from dashboard.lists.pagination import RankCursor
from dashboard.queues import detail_queries as one_queue
from dashboard.queues import list_queries
from dashboard.queues.rows import QUEUE_GRAMMAR, QUEUE_STATES
from tests.support.connections import frozen_redis
from tests.support.dashboard.queues import (
    ago,
    flow,
    in_flight,
    letter,
    message,
    now,
    queue_operator,
    record,
    step,
    sweep,
)
from tests.support.dashboard.users import make_user, signed_in, viewer
from tests.support.databases import ALIASES
from tests.support.queues import stores
from tests.support.table_statistics import rows_read
from tests.support.transactions.ledger import execute

freeze_redis = frozen_redis.freeze_redis
rabbitmq_queues = stores.rabbitmq_queues

pytestmark = [
    pytest.mark.django_db(transaction=True, databases=ALIASES),
    pytest.mark.usefixtures("emptied"),
]

ODD_NAMES = (
    "a/b/c",
    "a//b",
    "../secret",
    "100%",
    "q?x#y",
    "my file [1] 2",
    "ö:ß",
    '"x"',
    "<script>alert(1)</script>",
)
STATES = {
    "d": "disputed",
    "u": "unknown",
    "never": "unknown",
    "p": "paused",
    "c": "paused",
    "l": "dead",
    "b": "backing_up",
    "f": "flowing",
    "t": "flowing",
    "lately": "flowing",
    "i": "idle",
    "l.dlq": "letters",
}


def create_each_state() -> None:
    """Save one queue record in each state."""
    record("d", disputed="3 messages are nowhere", dead=4)
    record("u", seen_at=ago(60), ready=5)
    record("never", seen_at=None, sampled_at=None)
    record("p", publishing_paused=True, dead=2)
    record("c", consuming_paused=True, ready=900, oldest_s=900)
    record("l", dead=3, store="database")
    record("b", ready=40, oldest_s=45)
    record("f", ready=4, oldest_s=2)
    record("t", in_flight=2, event_at=ago(900))
    record("lately", event_at=ago(20))
    record("i", delayed=3, event_at=ago(900))
    record("l.dlq", ready=3, oldest_s=900, store="database")


def test_the_state_follows_from_the_record_and_the_time() -> None:
    create_each_state()
    at = now_ms()
    found = list_queries.LIST.page(parse_filter("", QUEUE_GRAMMAR), now_ms=at).rows
    assert {row.name: row.state_at(at).value for row in found} == STATES


def test_sql_state_counts_match_the_rows() -> None:
    create_each_state()
    at = now_ms()
    rows = list_queries.LIST.page(parse_filter("", QUEUE_GRAMMAR), now_ms=at).rows
    assert list_queries.count_by_state(at) == {
        state: sum(row.state_at(at) == state for row in rows) for state in QUEUE_STATES
    }


def test_a_failing_queue_is_listed_among_those_that_need_attention(monkeypatch) -> None:
    monkeypatch.setattr(Health, "failing_queues", frozenset({"redis m"}))
    record("a")
    record("m")
    record("z", dead=1)
    at = now_ms()

    for text, names in (("", ["m", "z", "a"]), ("state:failing", ["m"])):
        rows = list_queries.LIST.page(parse_filter(text, QUEUE_GRAMMAR), now_ms=at).rows
        assert [row.name for row in rows] == names
    assert list_queries.count_by_state(at)["failing"] == 1


@pytest.mark.cases(ci=0)
def test_the_first_page_reads_only_its_queues() -> None:
    QueueRecord.objects.bulk_create(
        QueueRecord(key=f"redis {n}", store="redis", name=str(n)) for n in range(1_000)
    )
    execute("default", "ANALYZE concord_queue_record")
    first_page = partial(list_queries.LIST.page, parse_filter("", QUEUE_GRAMMAR), now_ms=now_ms())
    first_page()

    assert rows_read("concord_queue_record", first_page) < 4 * PAGE_ROWS


FILTERS = (
    "",
    *(f"state:{state}" for state in QUEUE_STATES),
    "-state:flowing",
    "state:backing-up,idle",
    "name:?",
    "name:l*",
    "-name:d",
    "store:database",
    "-store:database",
    "dead:>0",
    "dead:<3",
    "-dead:>=3",
    "ready:>4",
    "ready:<=4",
    "l",
    '"DATABASE L"',
    "state:dead dead:>2 store:database",
)


@pytest.mark.cases(ci=0)
@pytest.mark.parametrize("text", FILTERS)
def test_the_database_and_the_rows_read_a_filter_the_same_way(text: str) -> None:
    create_each_state()
    row_filter, at = parse_filter(text, QUEUE_GRAMMAR), now_ms()
    every, _ = list_queries.LIST.first(parse_filter("", QUEUE_GRAMMAR), now_ms=at, limit=100)
    found, _ = list_queries.LIST.first(row_filter, now_ms=at, limit=100)
    assert [row.key for row in found] == [row.key for row in every if row_filter.matches(row, at)]


def test_the_tested_filters_cover_every_filter_key() -> None:
    assert all(any(f"{key}:" in text for text in FILTERS) for key in QUEUE_GRAMMAR.keys)


@pytest.mark.cases(ci=0)
@pytest.mark.parametrize("query", ["dead:many", "state:open", "since:soon"])
def test_an_invalid_filter_renders_the_page_with_an_error(query: str) -> None:
    response = signed_in(viewer()).get("/queues/", {"q": query})
    assert response.status_code == HTTPStatus.OK
    assert "Clear the filter" in response.content.decode()


@pytest.mark.cases(ci=0)
def test_the_sort_order_holds_across_pages() -> None:
    for i in range(PAGE_ROWS * 2 + 7):
        name = f"n-{i:03}"
        record(f"{name}.dlq" if i % 5 == 0 else name, dead=i % 3 == 0)
    record("zz", disputed="it does not add up")
    record("n-001", store="database")
    rows = list_queries.LIST.first(parse_filter("", QUEUE_GRAMMAR), now_ms=now_ms(), limit=1_000)[0]
    expected = [row.key for row in sorted(rows, key=lambda row: row.sort_key)]
    forward: list[str] = []
    older: RankCursor | None = None
    while True:
        page = list_queries.LIST.page(parse_filter("", QUEUE_GRAMMAR), now_ms=now_ms(), older=older)
        forward += [row.key for row in page.rows]
        if page.older is None:
            break
        older = RankCursor.parse(str(page.older))
    assert forward == expected
    assert forward[0] == "redis zz"

    newer, backward = page.newer, list(page.rows)
    while newer is not None:
        page = list_queries.LIST.page(parse_filter("", QUEUE_GRAMMAR), now_ms=now_ms(), newer=newer)
        backward, newer = [*page.rows, *backward], page.newer
    assert [row.key for row in backward] == expected


@pytest.mark.cases(ci=0)
@pytest.mark.parametrize("cursor", ["x", "1.1", "9.redis a", "0.redis \x00a"])
def test_a_broken_cursor_shows_the_first_page(cursor: str) -> None:
    record("a")
    assert signed_in(viewer()).get("/queues/", {"older": cursor}).context["live"] is True


@pytest.mark.cases(ci=0)
def test_every_page_of_queues_asks_for_the_permission() -> None:
    made = record("a")
    sent = message(made, "waiting")
    nobody, someone = signed_in(make_user("nobody")), signed_in(viewer())
    for address in ("/queues/", "/queues/redis/a", message_url("redis", sent.message)):
        assert Client().get(address)["Location"].startswith("/login/?next=")
        assert nobody.get(address).status_code == HTTPStatus.FORBIDDEN
        assert someone.get(address).status_code == HTTPStatus.OK


@pytest.mark.cases(ci=0)
@pytest.mark.parametrize("name", ODD_NAMES)
def test_a_queue_of_any_name_has_a_page_that_shows_it_as_text(name: str) -> None:
    made = record(name, dead=1)
    letter(made, name)
    address = queue_url("redis", name)
    response = signed_in(queue_operator()).get(address)
    assert response.status_code == HTTPStatus.OK
    assert response.context["row"].name == name
    assert not re.search(r"<script>alert", response.content.decode())
    assert address.replace("&", "&amp;") in signed_in(viewer()).get("/queues/").content.decode()


def test_an_unknown_queue_or_message_is_404() -> None:
    client = signed_in(viewer())
    for address in ("/queues/redis/none", "/queues/redis/", "/queues/mars/a", "/message/redis/x"):
        assert client.get(address).status_code == HTTPStatus.NOT_FOUND


def test_rates_use_complete_buckets_and_gaps_are_unknown() -> None:
    made = record("a")
    flow(made, came=20, acked=10, buckets=3)
    (row,) = list_queries.LIST.page(parse_filter("", QUEUE_GRAMMAR), now_ms=now_ms()).rows
    found = one_queue.queue_detail(made.key, now_ms())
    assert found is not None
    assert len(row.incoming) == SPARK_BUCKETS
    assert len(found.related.buckets) == RATE_BUCKETS
    assert row.incoming[-1] is not None
    assert row.incoming[-1] > 100
    assert row.incoming[0] is None


def test_the_queue_page_shows_statistics_dead_letters_and_balance() -> None:
    made = record("emails", ready=1_204, in_flight=2, delayed=120, dead=2, acked=63_508)
    flow(made, came=212, acked=208)
    first = letter(made, "550 no such user", attempts=5)
    in_flight(made, left_s=20)
    message(made, "acked")
    sweep(made, BulkAction.REDRIVE, BulkState.RUNNING, done=200, at_most=1_000)
    text = signed_in(viewer()).get("/queues/redis/emails").content.decode()
    for said in (
        "1,204",
        "63,508",
        "Accounted for",
        "Missing",
        "550 no such user",
        first,
        "emails.dlq",
        "Dead letters",
        "You need the permission coordination.pause_queue",
    ):
        assert said in text, said
    found = one_queue.queue_detail(made.key, now_ms())
    assert found is not None
    assert found.related.dead_letters.count == made.dead
    assert [each.done for each in found.related.sweeps] == [200]
    assert len(found.related.flight) == 1


def test_an_unbalanced_queue_shows_the_number_of_missing_messages() -> None:
    record("a", ready=3, off=2)
    record("b", ready=3, off=-1)
    rows = {
        row.name: row
        for row in list_queries.LIST.page(parse_filter("", QUEUE_GRAMMAR), now_ms=now_ms()).rows
    }
    assert (rows["a"].missing, rows["b"].missing) == (2, -1)


def test_a_store_without_totals_shows_no_balance() -> None:
    record("sms", store="rabbitmq", counts=False, ready=6)
    text = signed_in(viewer()).get("/queues/rabbitmq/sms").content.decode()
    assert "Store rabbitmq does not report totals." in text
    assert "Accounted for" not in text
    (row,) = list_queries.LIST.page(parse_filter("", QUEUE_GRAMMAR), now_ms=now_ms()).rows
    assert row.missing is None


@pytest.mark.cases(ci=0)
def test_unsupported_actions_are_disabled_with_a_reason(rabbitmq_queues: str) -> None:
    record("sms", store="rabbitmq", counts=False, ready=6, dead=1)
    text = signed_in(queue_operator()).get("/queues/rabbitmq/sms").content.decode()
    assert re.search(
        r'id="pause-open"[^>]*disabled title="Store rabbitmq does not support this action"', text
    )
    able = signed_in(viewer()).get("/queues/rabbitmq/sms").context["data"]["able"]
    assert [action for action, obstacle in able.items() if not obstacle] == ["redrive", "purge"]


def test_the_page_counts_dropped_duplicates(rabbitmq_queues: str) -> None:
    record("sms", store="rabbitmq", counts=False, extra={"duplicates": 1234})
    assert 'id="duplicates">1,234<' in signed_in(viewer()).get("/queues/rabbitmq/sms").text


def test_an_unconfigured_store_disables_all_actions() -> None:
    record("a", store="elsewhere", ready=6, dead=1)
    able = signed_in(queue_operator()).get("/queues/elsewhere/a").context["data"]["able"]
    for action in ("pause", "redrive", "move", "purge", "export"):
        assert "elsewhere" in able[action]


def test_the_message_page_shows_its_history_across_queues() -> None:
    made = record("emails", dead=1)
    sent = letter(made, "550 no such user", attempts=2)
    row = one_queue.MessageRecord.objects.get(message=sent, key=made.key)
    said = {"actor": "ann", "reason": "the address book is back", "source": "emails.dlq"}
    row.life = [*row.life, step("redriven", ago_s=1, **said)]
    row.save()
    text = signed_in(viewer()).get(message_url("redis", sent)).content.decode()
    for words in (
        "Published",
        "Reserved",
        "attempt 2",
        "Attempt failed",
        "Dead-lettered",
        "Arrived in the dead-letter queue",
        "Redriven",
        "by ann: the address book is back",
        "550 no such user",
        "Dead letter",
        "emails.dlq",
    ):
        assert words in text, words


@pytest.mark.cases(ci=0)
def test_the_message_body_is_read_from_the_store() -> None:
    q = queue(f"body:{now().timestamp()}", using="redis")
    id_ = q.publish({"to": "<b>ann</b>", "at": now()}, headers={"trace": "t-1"})
    message(record(q.name, ready=1), "waiting", message=id_)
    text = signed_in(viewer()).get(message_url("redis", id_)).content.decode()
    assert "&lt;b&gt;ann&lt;/b&gt;" in text
    assert "t-1" in text
    (taken,) = q.reserve()
    taken.ack()
    gone = signed_in(viewer("vic")).get(message_url("redis", id_)).content.decode()
    assert "Left the queue" in gone


@pytest.mark.cases(ci=0)
def test_pages_render_while_the_store_is_unresponsive(
    freeze_redis: Callable[[], None],
) -> None:
    made = record("emails", ready=1)
    sent = message(made, "waiting")
    client = signed_in(queue_operator())
    freeze_redis()
    for address in ("/queues/", "/queues/redis/emails", message_url("redis", sent.message)):
        response = client.get(address)
        assert response.status_code == HTTPStatus.OK
    assert response.context["body"].error
    assert "History" in response.content.decode()


@pytest.mark.cases(ci=0)
def test_search_finds_a_queue_by_name() -> None:
    record("emails")
    record("twice")
    record("twice", store="database")
    client = signed_in(viewer())
    for text, address in (
        ("emails", "/queues/redis/emails"),
        ("twice", None),
        ("email", "/queues/redis/emails"),
    ):
        assert client.get("/find", {"q": text}).get("Location") == address, text


def test_queue_page_shows_its_declared_consumer(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(declared_consumers, "_declared", {})
    consumer("declared", using="redis", atomic=True, timeout=90, pool="processes")(print)
    record("declared")
    page = signed_in(viewer()).get(queue_url("redis", "declared")).text
    facts = re.findall(r"<dd[^>]*>(.*?)</dd>", page.partition('id="consumer"')[2])[:4]
    assert facts == ["builtins.print", "4", "default", "1 min 30 s"]
