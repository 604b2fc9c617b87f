"""Each system check reports its problem with a stable id and a hint, and is otherwise silent."""

import sys
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from celery import current_app
from django.core.checks import CheckMessage, run_checks
from django.db import connections
from pytest_django import Settings

from coordination import conf, failpoints, registry, tasks
from coordination.base.celery_api import application
from coordination.connections.celery import compat as celery_compat
from coordination.exceptions import InvalidArgument, NotSupportedByStore
from coordination.health import checks
from coordination.transactions.participants import registry as transaction_registry
from tests.support.celery_outbox.serializers import OWN_JSON, SEALED, own_serializers  # noqa: F401
from tests.support.management.concord_command import manage

ROOT = Path(__file__).resolve().parents[3]


def _check_ids(check: Callable[..., list[CheckMessage]], **options: Any) -> list[str]:
    messages = check(app_configs=None, **options)
    assert all(message.hint or message.id == "concord.E001" or "Did you mean" in str(message.msg)
               for message in messages), messages  # fmt: skip
    return [str(message.id).removeprefix("concord.") for message in messages]


def _with_store(location: str) -> dict[str, Any]:
    store = {"BACKEND": "redis", "LOCATION": location}
    return {"NODE": "bank", "STORES": {"redis": store}, "DEFAULT": "redis"}


@pytest.fixture
def always_in_a_transaction(
    settings: Settings, monkeypatch: pytest.MonkeyPatch
) -> Callable[[str], None]:
    """Return a function that turns AUTOCOMMIT off and ATOMIC_REQUESTS on in the settings."""

    def change(alias: str) -> None:
        monkeypatch.setitem(settings.DATABASES[alias], "AUTOCOMMIT", False)
        monkeypatch.setitem(settings.DATABASES[alias], "ATOMIC_REQUESTS", True)

    return change


@pytest.fixture
def registered() -> Iterator[Callable[..., None]]:
    """Yield a function that registers a participant for this test."""
    before = dict(transaction_registry._registry)

    def register(name: str, *, using: str, mode: str = "xa") -> None:
        transaction_registry.participant(name, using=using, mode=mode)(lambda ctx: None)

    yield register
    transaction_registry._registry.clear()
    transaction_registry._registry.update(before)


@pytest.fixture
def set_celery() -> Iterator[Any]:
    """Yield a function that changes a Celery setting until the end of the test."""
    changes = current_app.conf.finalize().changes
    before = dict(changes)
    yield partial(celery_compat.override, current_app)
    changes.clear()
    changes.update(before)


def test_the_project_itself_is_clean() -> None:
    assert run_checks(tags=[checks.TAG], databases=[]) == []


def test_e001_settings_are_wrong_and_every_other_check_stays_silent(
    settings: Settings,
) -> None:
    settings.COORDINATION = {"NODES": "x"}

    assert [message.id for message in run_checks(tags=[checks.TAG], databases=[])] == [
        "concord.E001"
    ]


def test_e002_the_coordinators_alias_is_unknown(settings: Settings) -> None:
    settings.COORDINATION = {"TRANSACTIONS": {"USING": "defualt"}}

    assert _check_ids(checks.check_coordinator) == ["E002"]


def test_e003_the_coordinator_is_not_postgresql(
    settings: Settings, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connections["default"], "vendor", "sqlite")

    assert _check_ids(checks.check_coordinator) == ["E003"]


def test_a_project_on_sqlite_alone_passes_the_checks_and_has_its_tables(tmp_path: Path) -> None:
    database = {"ENGINE": "django.db.backends.sqlite3", "NAME": str(tmp_path / "db.sqlite3")}
    apps = ["django.contrib.contenttypes", "django.contrib.auth", "coordination"]
    code = f"""
        INSTALLED_APPS={apps}, MIDDLEWARE=[], ROOT_URLCONF="coordination.http.urls",
        DATABASES={{"default": {database}}}, DATABASE_ROUTERS=[], COORDINATION={{"NODE": "lite"}}
    """
    done = manage("migrate", "coordination", code=code)

    assert "coordination.0014_consensus... OK" in done.stdout, done.stderr
    assert "concord." not in done.stderr


def test_e004_the_coordinators_alias_is_always_in_a_transaction(
    always_in_a_transaction: Callable[[str], None],
) -> None:
    always_in_a_transaction("default")

    assert _check_ids(checks.check_coordinator) == ["E004"]


def test_e004_a_participants_alias_is_always_in_a_transaction(
    always_in_a_transaction: Callable[[str], None],
) -> None:
    always_in_a_transaction("bank_a")

    assert _check_ids(checks.check_participants) == ["E004"]


def test_e006_a_participants_alias_is_unknown(registered: Callable[..., None]) -> None:
    registered("stock.reserve", using="bank_aa")

    assert _check_ids(checks.check_participants) == ["E006"]


def test_e007_an_xa_participant_is_on_a_database_that_cannot_prepare(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(connections["bank_a"], "vendor", "sqlite")

    assert _check_ids(checks.check_participants) == ["E007"]


def test_e007_participant_on_an_unsupported_database(
    monkeypatch: pytest.MonkeyPatch, registered: Callable[..., None]
) -> None:
    registered("stock.count", using="bank_b", mode="last")
    monkeypatch.setattr(connections["bank_b"], "vendor", "mysql")

    assert set(_check_ids(checks.check_participants)) == {"E007"}


def test_w008_last_resource_with_an_external_register(
    settings: Settings, registered: Callable[..., None]
) -> None:
    before = _check_ids(checks.check_last_resources)
    registered("stock.count", using="bank_b", mode="last")
    original = settings.COORDINATION
    store = {"BACKEND": "database", "USING": "bank_a"}
    settings.COORDINATION = original | {
        "STORES": original["STORES"] | {"keeper": store},
        "TRANSACTIONS": original["TRANSACTIONS"] | {"REGISTER": "keeper"},
    }

    assert (before, _check_ids(checks.check_last_resources)) == ([], ["W008"])


@pytest.mark.parametrize(
    ("store", "cache", "ids"),
    [
        ("redis://localhost:6380/1", "redis://127.0.0.1:6380/1", ["E009"]),
        ("redis://u:a@h/1", "rediss://u:b@H:6379/1", ["E009"]),
        ("unix:///run/redis.sock?db=1", "unix:///run/redis.sock?db=1", ["E009"]),
        ("redis://h/1", "redis://h/2", []),
        ("redis://h:1/1", "redis://h:2/1", []),
        ("redis://h/1", "memcached://h/1", []),
        ("redis+sentinel://a,b/s/1", "redis+sentinel://b,a/s/1", ["E009"]),
        ("redis+sentinel://a,b/s/1", "redis+sentinel://a,b/t/1", []),
        ("redis://h:port/1", "redis://h:port/2", []),
    ],
)
def test_e009_a_cache_shares_the_stores_redis_database(
    settings: Settings, store: str, cache: str, ids: list[str]
) -> None:
    settings.COORDINATION = _with_store(store)
    settings.CACHES = {"default": {"BACKEND": "x", "LOCATION": [cache]}}

    assert _check_ids(checks.check_redis_is_not_shared) == ids


@pytest.mark.parametrize("url", ["redis://h:port/1", "redis://h/shop", "redis+sentinel://h"])
def test_e018_the_url_of_a_store_cannot_be_read(settings: Settings, url: str) -> None:
    settings.COORDINATION = _with_store(url)

    assert _check_ids(checks.check_redis_urls) == ["E018"]


def test_e009_the_broker_shares_the_stores_redis_database(
    settings: Settings, set_celery: Any
) -> None:
    set_celery("broker_url", "redis://one/0;redis://two/3")
    settings.COORDINATION = _with_store("redis://two/3")

    assert _check_ids(checks.check_redis_is_not_shared) == ["E009"]


@pytest.mark.parametrize("name", ["acks_late", "reject_on_worker_lost"])
def test_e010_a_killed_worker_would_lose_a_task(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tasks.prepare_branches, name, False)

    assert _check_ids(checks.check_celery) == ["E010"]


@pytest.mark.parametrize("url", ["redsi://:hunter2@h/0", "redis://:hunter2/x@h/0"])
def test_e023_celery_cannot_use_the_brokers_url(settings, monkeypatch, set_celery, url):
    monkeypatch.delenv("CELERY_BROKER_URL", raising=False)
    set_celery("broker_url", url)
    settings.COORDINATION = {"NODE": "orders"}
    assert _check_ids(checks.check_celery) == []

    settings.COORDINATION = {"NODE": "orders", "PARTICIPANTS": {"*": "orders"}}
    assert _check_ids(checks.check_celery) == ["E023"]
    assert "hunter2" not in str(checks.check_celery(None))


@pytest.mark.parametrize(
    "accepted",
    [[OWN_JSON], ["json", "pickle", "msgpack", "yaml"], ["not_registered_yet"], ["auth"]],
)
@pytest.mark.usefixtures("own_serializers")
def test_other_serializers_draw_no_message(settings, set_celery, accepted):
    settings.COORDINATION = {"NODE": "bank", "CELERY_OUTBOX": True}
    set_celery("accept_content", accepted)

    assert _check_ids(checks.check_celery) == []


@pytest.mark.usefixtures("own_serializers")
def test_e011_concords_tasks_are_needed_but_only_signed_messages_are_accepted(settings, set_celery):
    settings.COORDINATION = {"NODE": "bank", "PARTICIPANTS": {"*": "bank"}}
    set_celery("accept_content", [OWN_JSON])
    assert _check_ids(checks.check_celery) == []

    set_celery("accept_content", ["auth"])
    assert _check_ids(checks.check_celery) == ["E011"]

    set_celery("accept_content", [SEALED])
    assert _check_ids(checks.check_celery) == ["E011"]


@pytest.mark.usefixtures("own_serializers")
def test_e011_concords_tasks_are_needed_but_routed_to_workers_that_reject_json(
    settings, set_celery, monkeypatch
):
    set_celery("accept_content", [OWN_JSON])
    router = current_app.amqp.Router()
    router.routes = [lambda *_, **__: {"queue": "celery"}]
    monkeypatch.setattr(current_app.amqp, "router", router)
    settings.COORDINATION = {"NODE": "bank"}
    assert _check_ids(checks.check_celery) == []

    settings.COORDINATION = {"NODE": "bank", "CONTINUATIONS": ["shop.*"]}
    assert _check_ids(checks.check_celery) == ["E011"]


def test_e011_a_task_is_not_sent_as_json(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tasks.prepare_branches, "serializer", "pickle")

    assert _check_ids(checks.check_celery) == ["E011"]


@pytest.mark.parametrize("ttl", [3600, 86_399])
def test_e012_op_id_ttl_is_too_short(settings: Settings, ttl: int) -> None:
    settings.COORDINATION = {"NODE": "bank", "OP_ID_TTL": ttl}

    assert _check_ids(checks.check_celery) == ["E012"]


def test_w010_remote_participants_without_a_broker(
    settings: Settings, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(application, "has_broker", lambda: False)
    settings.COORDINATION = {"NODE": "orders"}
    assert _check_ids(checks.check_celery) == []

    settings.COORDINATION = {"NODE": "orders", "PARTICIPANTS": [("stock.*", "orders")]}
    assert _check_ids(checks.check_celery) == ["W010"]


def test_missing_client_library_is_an_error_only_if_the_settings_use_the_store(
    settings, monkeypatch
):
    monkeypatch.setitem(sys.modules, "coordination.connections.zookeeper.store", None)
    stores = {"redis": "redis://h/1", "keeper": {"BACKEND": "zookeeper", "LOCATION": "h:2181"}}
    settings.COORDINATION = {"STORES": stores, "DEFAULT": "redis"}
    assert _check_ids(checks.check_store_clients) == ["W019"]

    settings.COORDINATION = {"STORES": stores, "DEFAULT": "redis", "ROUTES": {"lock": "keeper"}}
    assert _check_ids(checks.check_store_clients) == ["E019"]


def test_e019_the_register_is_not_on_postgresql(settings, monkeypatch):
    monkeypatch.setattr(connections["bank_a"], "vendor", "sqlite")
    stores = {"keeper": {"BACKEND": "database", "USING": "bank_a"}}
    settings.COORDINATION = {
        "STORES": stores,
        "DEFAULT": "keeper",
        "TRANSACTIONS": {"REGISTER": "keeper"},
    }

    assert _check_ids(checks.check_store_clients) == ["E019"]


@pytest.mark.parametrize(
    ("silenced", "left"),
    [
        ([], ["ACCEPTORS", "HTTP_CALLERS"]),
        (["concord.W041"], []),
        (["concord.W041.http"], ["ACCEPTORS"]),
        (["concord.W041.acceptors"], ["HTTP_CALLERS"]),
    ],
)
def test_each_meaning_of_a_shared_id_can_be_silenced_alone(settings, silenced, left):
    stores = {alias: {"BACKEND": "database", "USING": alias} for alias in ("default", "bank_a")}
    settings.ROOT_URLCONF = "django.contrib.auth.urls"
    settings.SILENCED_SYSTEM_CHECKS = silenced
    settings.COORDINATION = {
        "STORES": stores | {"redis": "redis://h/1"},
        "DEFAULT": "redis",
        "CONSENSUS": {"ACCEPTORS": "default, bank_a, redis"},
        "HTTP_CALLERS": {"shop": {"KEYS": {"a": "s" * 32}, "PARTICIPANTS": "*"}},
    }

    messages = run_checks(tags=[checks.TAG], databases=[])

    shown = str([each for each in messages if each.id == "concord.W041" and not each.is_silenced()])
    assert [key for key in ("ACCEPTORS", "HTTP_CALLERS") if key in shown] == left


def test_e013_failpoints_in_production(
    settings: Settings, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    assert _check_ids(checks.check_no_failpoints) == []

    settings.COORDINATION = {"NODE": "bank", "FAILPOINTS": True}
    assert _check_ids(checks.check_no_failpoints) == ["E013"]

    settings.COORDINATION = {"NODE": "bank"}
    monkeypatch.setattr(failpoints, "_directory", str(tmp_path))
    assert _check_ids(checks.check_no_failpoints) == ["E013"]


def test_plain_check_contacts_no_server(settings: Settings) -> None:
    settings.COORDINATION = _with_store("redis://127.0.0.1:1/1")

    assert _check_ids(checks.check_servers) == []
    assert _check_ids(checks.check_servers, databases=None) == []


def test_the_settings_are_parsed_once_and_again_after_a_change(settings: Settings) -> None:
    assert conf.current() is conf.current()

    settings.COORDINATION = {"NODE": "other"}

    assert conf.current().node == "other"


def test_stores_are_found_by_route_and_unknown_aliases_refused() -> None:
    assert registry.route("lock", "order:42") == "redis"
    assert registry.route("lock", "order:42", using="database") == "database"
    assert registry.redis_store("redis") is registry.redis_store("redis")
    with pytest.raises(InvalidArgument, match="Did you mean 'redis'"):
        registry.route("lock", "order:42", using="rediss")
    with pytest.raises(NotSupportedByStore, match=r"backend 'database'.* Redis"):
        registry.redis_store("database")
