"""Fixtures and functions that run the queue importer, observer, sampler and auditor."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from django.conf import settings as django_settings
from django.db import connections
from pytest_django import DjangoDbBlocker, Settings

from coordination import Message, queue
from coordination.base.observer.observer import Observer
from coordination.base.observer.polling_loop import drain
from coordination.base.observer.records import Verdict
from coordination.base.observer.tables import Event
from coordination.queues.observe import pipeline
from coordination.queues.observe.auditor import QueueAuditor
from coordination.queues.observe.importer import QueueImporter
from coordination.queues.observe.records import MessageRecord, QueueRecord
from coordination.queues.observe.sampler import QueueSampler
from coordination.queues.observe.writer import QueueProjection
from coordination.queues.stores.backends import event_sources
from tests.support.connections.own_redis import OwnRedis
from tests.support.databases import ALIASES, empty
from tests.support.deadlines import GENEROUS_S
from tests.support.observing.observer_steps import committer_of, fold, observer_of, whole_share
from tests.support.queues.consumption import one
from tests.support.queues.stores import SQLITE

READ_MODEL_TABLES = (
    "concord_queue_record",
    "concord_queue_bucket",
    "concord_message_record",
    "concord_queue_watch",
    "concord_queue_watched",
    "concord_cursor",
    "concord_verdict",
    "concord_violation",
)
Stores = dict[str, dict[str, object]]


def only(settings: Settings, stores: Stores) -> None:
    """Configure only these stores, with the first as the default."""
    settings.COORDINATION = {
        "NODE": "test",
        "FAILPOINTS": True,
        "DEFAULT": next(iter(stores)),
        "STORES": stores,
    }


@pytest.fixture
def _django_db_helper(django_db_setup: None, django_db_blocker: DjangoDbBlocker) -> Iterator[None]:
    """Like the fixture in `tests.support.databases`, but also empty the tables that the observer
    writes.
    """
    with django_db_blocker.unblock():
        yield
        for using in ALIASES:
            empty(using)
        with connections["default"].cursor() as cursor:
            for table in READ_MODEL_TABLES:
                cursor.execute(f"DELETE FROM {table}")


@pytest.fixture
def own(own_redis: OwnRedis, settings: Settings) -> OwnRedis:
    """Use database 1 of a private Redis as the only store, as the project's settings do."""
    own_redis.url = own_redis.url.removesuffix("/0") + "/1"
    store = {"BACKEND": "redis", "LOCATION": own_redis.url, "OPTIONS": {"DEADLINE": GENEROUS_S}}
    only(settings, {"redis": store})
    return own_redis


@pytest.fixture
def redis_only(own: OwnRedis) -> str:
    return "redis"


@pytest.fixture
def database_only(settings: Settings) -> str:
    """Use only PostgreSQL, which writes directly to the event table."""
    only(settings, {"database": {"BACKEND": "database", "USING": "default"}})
    return "database"


@pytest.fixture
def sqlite_only(sqlite_queues: str, settings: Settings) -> str:
    only(settings, {SQLITE: django_settings.COORDINATION["STORES"][SQLITE]})
    return SQLITE


@pytest.fixture(params=["redis_only", "database_only", "sqlite_only"])
def any_store(request: pytest.FixtureRequest) -> str:
    """Return the alias of each store that records queue events."""
    return str(request.getfixturevalue(request.param))


def an_importer() -> QueueImporter:
    return QueueImporter(committer_of(QueueProjection()), whole_share(), event_sources())


def an_observer() -> Observer:
    return observer_of(QueueProjection())


def a_sampler() -> QueueSampler:
    return pipeline.make_sampler()


def an_auditor() -> QueueAuditor:
    return pipeline.make_auditor()


def observe() -> int:
    return fold(an_importer(), an_observer())


def audit(auditor: QueueAuditor | None = None) -> Verdict:
    drain((auditor or an_auditor()).step)
    return Verdict.objects.get(name="queue_balance")


def observe_and_audit() -> Verdict:
    """Process and audit all pending queue events, and return the auditor's verdict."""
    observe()
    return audit()


def record(name: str) -> QueueRecord:
    return QueueRecord.objects.get(name=name)


def message(id_: str, *, queue: str) -> MessageRecord:
    return MessageRecord.objects.get(message=id_, key__endswith=f" {queue}")


def history_of(id_: str, *, queue: str) -> list[str]:
    """Return the event types in a message's history."""
    return [each["kind"] for each in message(id_, queue=queue).life]


def kinds(name: str) -> list[str]:
    """Return the event types of a queue, in recorded order."""
    events = Event.objects.filter(object="queue", name__contains=f" {name} ").order_by("id")
    return list(events.values_list("kind", flat=True))


def work(name: str = "a") -> None:
    """Publish nine messages and leave some acked, dead, in flight, delayed and ready."""
    q = queue(name, max_attempts=2)
    q.publish_many([*range(4), Message("p", priority=5), Message("d", delay=60)])
    q.publish_many([Message(number, group="g") for number in range(3)])
    for _ in range(3):
        one(q).ack()
    for _ in range(2):
        one(q).nack(delay=0, error="boom")
    one(q).reject(error="bad")
    q.reserve(batch=1)


def delete_row(store: str, message: str) -> None:
    using = "default" if store == "database" else SQLITE
    with connections[using].cursor() as cursor:
        cursor.execute("DELETE FROM concord_queue_message WHERE message = %s", (message,))
