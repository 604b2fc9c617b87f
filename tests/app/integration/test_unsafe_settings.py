"""Settings that would move data, share queues or weaken isolation stop the start."""

import re

import pytest
from celery import Celery
from django.core.exceptions import ImproperlyConfigured
from psycopg import IsolationLevel

from coordination import conf
from coordination.base.celery_api import default_routes, routing
from coordination.health.checks.startup import check_before_start
from tests.support.supervisor.projects import UserProject

REDIS = {"redis": "redis://h/1"}
DATABASE = {"BACKEND": "database"}
KEYS = {"1": "s" * 32}


@pytest.mark.parametrize(
    ("stores", "offered"),
    [
        (REDIS, ["database", "redis"]),
        ({"main": DATABASE, **REDIS}, ["main", "redis"]),
        ({"main": DATABASE}, ["main"]),
    ],
)
def test_stores_without_a_default_name_where_the_data_may_be(settings, stores, offered):
    settings.COORDINATION = {"STORES": stores}

    with pytest.raises(ImproperlyConfigured) as caught:
        check_before_start()

    assert re.findall(r"dd 'DEFAULT': '(\w+)'", str(caught.value)) == offered


@pytest.mark.parametrize(
    ("keys", "aliases"),
    [
        ({"DEFAULT": "database"}, ["redis", "database"]),
        ({"DEFAULT": "redis", "ROUTES": {"counter": "database"}}, ["redis", "database"]),
        ({"DEFAULT": "redis"}, ["redis"]),
    ],
)
def test_default_database_stays_a_store_while_a_setting_names_it(settings, keys, aliases):
    settings.COORDINATION = {"STORES": REDIS, **keys}

    assert list(conf.current().stores) == aliases


@pytest.mark.parametrize(
    "keys",
    [
        {"CELERY_OUTBOX": True},
        {"PARTICIPANTS": {"*": "shop"}},
        {"PEERS": {"shop": KEYS}},
        {"CONTINUATIONS": ["shop.*"]},
        {"SIGNING": {"KEYS": KEYS}},
    ],
)
def test_features_that_use_the_broker_need_a_node(settings, keys):
    settings.COORDINATION = keys
    with pytest.raises(ImproperlyConfigured, match=f"{next(iter(keys))}.*'NODE': 'local'"):
        check_before_start()

    settings.COORDINATION = keys | {"NODE": "local"}
    check_before_start()


def test_project_without_a_node_sends_nothing_to_concords_queues(settings):
    app = Celery("shop", broker="memory://", fixups=[], set_as_current=False)
    default_routes.install(app)
    assert routing.can_reach_workers()

    settings.COORDINATION = {}

    assert not routing.can_reach_workers()
    assert app.amqp.router.route({}, "shop.mail")["queue"].name == "celery"
    with pytest.raises(ImproperlyConfigured, match="NODE"):
        app.amqp.router.route({}, "coordination.counter.add")


@pytest.mark.parametrize(("number", "name"), [(1, "READ_COMMITTED"), (3, "SERIALIZABLE")])
def test_isolation_level_must_be_named(settings, monkeypatch, number, name):
    options = settings.DATABASES["bank_a"]["OPTIONS"]
    monkeypatch.setitem(options, "isolation_level", number)
    with pytest.raises(ImproperlyConfigured, match=f"bank_a.*: IsolationLevel.{name}"):
        check_before_start()

    monkeypatch.setitem(options, "isolation_level", IsolationLevel[name])
    check_before_start()


def test_invalid_value_is_left_to_the_system_checks(settings):
    settings.COORDINATION = {"STORES": {"redis": ""}, "DEFAULT": "redis"}

    check_before_start()

    with pytest.raises(ImproperlyConfigured, match="is empty"):
        conf.current()


def test_command_that_runs_no_checks_does_not_start(tmp_path):
    project = UserProject(tmp_path, f"COORDINATION = dict(STORES={REDIS!r})")

    done = project.manage("shell", "--command", "print('started')")

    assert (done.returncode, done.stdout) == (1, "")
    assert "add 'DEFAULT': 'database'" in done.stderr


def test_only_the_commands_that_use_the_broker_need_a_node(tmp_path):
    project = UserProject(tmp_path, "COORDINATION = {}; CELERY_BROKER_URL = 'memory://'")

    assert project.manage("check", "--fail-level", "WARNING").returncode == 0
    done = project.manage("concord", "run", "--dry-run")
    assert (done.returncode, "'NODE': 'local'" in done.stderr) == (2, True)
