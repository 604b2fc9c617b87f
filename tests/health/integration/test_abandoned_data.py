"""Data to which changed settings no longer lead is reported, and nothing else is."""

import os
import secrets

import pytest
from django.core.management import CommandError, call_command
from django.db import connection

from coordination import conf, counter, lock, queue
from coordination.base.observer.losses import marks
from coordination.base.observer.losses.monitor import ContinuityMonitor
from coordination.base.observer.tables import Cursor
from coordination.health.abandoned import contents, review, search, statements
from coordination.health.api import read_health
from coordination.health.losses import read_moves
from coordination.health.types import Cause
from coordination.management import migrate_warnings
from coordination.management.marked_stores import marked_stores
from coordination.security.audit.tables import AuditEntry
from tests.support.dashboard.users import make_user, signed_in, viewer
from tests.support.databases import ALIASES
from tests.support.deadlines import GENEROUS_S

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

DATABASE = {"BACKEND": "database"}
EVERYTHING = {"counters": 1, "locks": 1, "messages": 2}
IS_ENABLED = review.is_enabled


@pytest.fixture(autouse=True)
def _as_in_production(monkeypatch):
    monkeypatch.setattr(review, "is_enabled", lambda: True)
    monkeypatch.setattr(search, "STORE_S", GENEROUS_S)
    monkeypatch.setattr(marks, "DEADLINE_MS", GENEROUS_S * 1000)
    monkeypatch.setattr(conf, "STARTED_MS", 2**62)


@pytest.fixture
def redis():
    return private("redis", os.environ["REDIS_URL"])


@pytest.fixture
def configure(settings):
    def apply(default=None, routes=(), node="shop", **stores):
        chosen = {"STORES": stores, "DEFAULT": default or next(iter(stores))} if stores else {}
        settings.COORDINATION = {"NODE": node, "ROUTES": routes, **chosen}

    settings.TASKS = {}
    return apply


@pytest.fixture
def deploy(configure):
    """Return a function that changes the settings, and returns the counts by store."""

    def apply(*args, **stores):
        configure(*args, **stores)
        return abandoned()

    return apply


def private(backend, location):
    options = {"DEADLINE": GENEROUS_S}
    prefix = secrets.token_hex(4)
    return {"BACKEND": backend, "LOCATION": location, "PREFIX": prefix, "OPTIONS": options}


def abandoned(**options):
    found = review.find_abandoned(fresh=True, mark=conf.current().stores, **options)
    return {data.store: data.counts for data in found}


def fill(using=None):
    counter("stock", using=using).add(3)
    queue("mail", using=using).publish("now")
    queue("mail", using=using).publish("later", delay=600)
    lock("released", using=using).acquire().release()
    return lock("import", ttl=600, using=using).acquire()


def migrate(capsys):
    migrate_warnings.warn_after_migrate(using="default", plan=[])
    return capsys.readouterr().err


def problems():
    found = read_health(fresh=True).problems_and_symptoms
    return [problem for problem in found if problem.cause is Cause.DATA_ABANDONED]


@pytest.mark.parametrize("has_history", [True, False])
def test_replaced_implicit_store_is_reported_until_the_revert(
    configure, redis, capsys, has_history
):
    configure()
    if has_history:
        assert migrate(capsys) == ""
    fill()
    configure(redis=redis)

    assert "1 counter, 1 lock, 2 messages" in migrate(capsys)
    assert [problem.subject for problem in problems()] == ["database"]
    configure()
    assert problems() == []


@pytest.mark.parametrize(("old", "new"), [("database", "redis"), ("redis", "database")])
def test_listed_store_that_is_no_longer_the_default(deploy, redis, old, new):
    deploy(old, database=DATABASE, redis=redis)
    grant = fill()
    fill(using=new)

    assert deploy(new, database=DATABASE, redis=redis) == {old: EVERYTHING}
    grant.release()
    assert abandoned() == {old: {"counters": 1, "messages": 2}}


def test_routes_abandon_only_the_names_that_they_move(deploy, redis):
    stores = {"database": DATABASE, "redis": redis, "other": DATABASE | {"USING": "bank_a"}}
    feed = ("counter", "feed:*", "redis")
    deploy(**stores)
    fill()
    assert deploy(routes=[feed], **stores) == {}
    counter("feed:1").add(1)
    counter("feed:2", using="database").add(1)
    counter("explicit", using="redis").add(1)

    assert deploy(routes=[feed, ("lock", "imp*", "redis")], **stores) == {"database": {"locks": 1}}
    assert deploy(routes=[("counter", "feed:*", "other")], **stores) == {"redis": {"counters": 1}}
    assert deploy(**stores) == {"redis": {"counters": 1}}


def test_task_queues_follow_their_backend(deploy, redis, settings):
    backend = {"BACKEND": "coordination.django_tasks.QueueBackend"}
    stores = {"database": DATABASE, "redis": redis}
    settings.TASKS = {"default": backend}
    deploy(**stores)
    queue("tasks.mail").publish("task")

    found = deploy(routes=[("queue", "tasks.default", "redis")], **stores)
    assert found == {"database": {"messages": 1}}
    settings.TASKS = {"default": backend | {"OPTIONS": {"USING": "database"}}}
    assert deploy("redis", **stores) == {}


def test_other_names_for_the_same_data_are_no_move(deploy, redis):
    deploy(redis=redis, database=DATABASE)
    fill()
    fill(using="database")
    by_name = redis | {"LOCATION": redis["LOCATION"].replace("127.0.0.1", "localhost")}

    assert deploy(fast=redis, main=DATABASE) == {}
    assert deploy(fast=by_name, main=DATABASE) == {}


def test_server_out_of_reach_is_reported_without_its_credentials(deploy, redis):
    deploy(redis=redis)
    fill()

    assert deploy(redis=redis | {"PREFIX": secrets.token_hex(4)}) == {"redis": {}}
    assert deploy(redis=redis) == {}
    assert deploy() == {"redis": {}}
    password = redis["LOCATION"].partition("@")[0].rpartition(":")[2]
    assert password not in Cursor.objects.get(name__startswith="layout:shop:").epoch


def test_store_that_was_seen_empty_can_be_removed(deploy, redis):
    deploy(redis=redis)

    assert deploy(database=DATABASE, redis=redis) == {}
    assert deploy() == {}


def test_first_run_finds_a_removed_store_in_the_observers_records(configure, deploy, redis):
    configure(database=DATABASE, redis=redis)
    fill(using="redis")
    call_command("concord", "observe", "--once")
    ContinuityMonitor("default", marked_stores(), lambda: True).step()

    assert deploy() == {"redis": EVERYTHING}


@pytest.mark.parametrize("was_used", [True, False])
def test_first_run_suspects_only_a_default_store_that_is_new(configure, redis, was_used):
    configure(redis=redis, database=DATABASE)
    fill(using="database")
    if was_used:
        lock("any").acquire().release()

    assert abandoned() == ({} if was_used else {"database": EVERYTHING})


def test_history_follows_a_node_that_gets_its_first_name(deploy, redis):
    deploy(node="local", redis=redis)

    assert deploy() == {"redis": {}}


def test_old_process_keeps_its_stores_under_watch_during_a_deploy(configure, deploy, redis):
    deploy()
    assert deploy(redis=redis) == {}
    configure()
    assert abandoned(started_ms=0) == {}
    assert deploy(redis=redis) == {}
    configure()
    fill()

    assert deploy(redis=redis) == {"database": EVERYTHING}
    configure()
    assert abandoned(started_ms=0) == {"database": EVERYTHING}


def test_command_acknowledges_one_move(deploy, redis, capsys):
    deploy()
    fill()
    deploy(redis=redis, database=DATABASE)
    with pytest.raises(SystemExit):
        call_command("concord", "losses")
    seen = capsys.readouterr().out.partition("--acknowledge database ")[2].split()[0]
    acknowledge = ("concord", "losses", "--reason", "copied the stock", "--acknowledge", "database")
    with pytest.raises(CommandError):
        call_command(*acknowledge, "move-0")
    call_command(*acknowledge, seen)

    entry = AuditEntry.objects.latest("number")
    assert (entry.name, entry.status, entry.before["messages"]) == ("database", "done", 2)
    assert abandoned() == {}
    fill()
    assert deploy(database=DATABASE, redis=redis) == {"redis": EVERYTHING}


def test_page_acknowledges_only_with_the_permission(deploy, redis):
    deploy(redis=redis)
    deploy()
    action = "/incidents/losses/acknowledge?name=redis"
    form = {"seen": read_moves(fresh=False)[0].seen, "reason": "it was never used"}
    assert signed_in(viewer()).post(action, form).status_code == 403
    client = signed_in(make_user("ada", is_staff=True, is_superuser=True))
    assert form["seen"] in client.get("/incidents/losses/").text
    client.post(action, form)

    assert abandoned() == {}


def test_work_is_bounded(deploy, redis, monkeypatch):
    stores = {"database": DATABASE, "redis": redis}
    deploy(**stores)
    with connection.cursor() as cursor:
        cursor.execute("""INSERT INTO concord_counter (name, shard, value, version)
            SELECT 'views:' || n, 0, 1, 1 FROM generate_series(1, 10500) n""")
    counter("zebras").add(1)
    sent = []
    run = statements.run

    def recording(using, sql, *params, **options):
        sent.append(sql)
        return run(using, sql, *params, **options)

    monkeypatch.setattr(statements, "run", recording)

    assert (abandoned(), len(sent)) == ({}, 1)
    assert deploy("redis", **stores) == {"database": {"counters": contents.COUNT_MAX}}
    assert sum("concord_counter " in sql for sql in sent) == 1
    for pattern, pages in (("z*", 2), ("*bras", 3)):
        deploy(**stores)
        sent.clear()
        found = deploy(routes=[("counter", pattern, "redis")], **stores)
        assert found == {"database": {"counters": 1}}
        assert sum("concord_counter " in sql for sql in sent) == pages


def test_store_that_cannot_be_read_in_time_is_not_taken_for_empty(deploy, redis, monkeypatch):
    deploy(redis=redis)
    monkeypatch.setattr(search, "STORE_S", 0)
    assert deploy(database=DATABASE, redis=redis) == {"redis": {}}
    monkeypatch.setattr(search, "STORE_S", GENEROUS_S)

    assert abandoned() == {}


def test_migrate_outlasts_a_failure_and_skips_test_databases(configure, capsys, monkeypatch):
    configure()
    monkeypatch.setattr(migrate_warnings, "DEADLINE_S", 0)
    assert "could not check" in migrate(capsys)
    monkeypatch.setattr(review, "is_enabled", IS_ENABLED)

    assert migrate(capsys) == ""


@pytest.mark.soak
def test_zookeeper_and_rabbitmq(deploy, redis, zookeeper_hosts, rabbitmq_url):
    def stores(host):
        keeper = zookeeper | {"LOCATION": zookeeper_hosts.replace("127.0.0.1", host)}
        rabbit = rabbitmq | {"LOCATION": rabbitmq_url.replace("127.0.0.1", host)}
        return {"redis": redis, "keeper": keeper, "rabbit": rabbit}

    zookeeper = private("zookeeper", zookeeper_hosts)
    rabbitmq = private("rabbitmq", rabbitmq_url)
    routes = {"counter": "keeper", "lock": "keeper", "queue": "rabbit"}
    deploy(routes=routes, **stores("127.0.0.1"))
    counter("stock").add(3)
    queue("mail").publish("now")
    assert deploy(routes=routes, **stores("localhost")) == {}
    deploy(**stores("localhost"))

    with lock("import", using="keeper"):
        assert abandoned() == {"keeper": {"counters": 1, "locks": 1}, "rabbit": {"messages": 1}}
