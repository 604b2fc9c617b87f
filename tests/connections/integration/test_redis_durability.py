"""Messages, counters and values refuse a Redis that would forget them."""

import asyncio
import os
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest
from django.core.exceptions import ImproperlyConfigured
from django.db import transaction
from django.tasks import task

import coordination as concord
from coordination import conf, registry
from coordination.connections.redis import durability
from coordination.django_tasks import enqueue_many, remote_results, retry, task_options
from coordination.django_tasks.follow_ups import failures
from coordination.django_tasks.framework import InvalidTask
from coordination.django_tasks.tables import TaskRow
from coordination.exceptions import NotSupportedByStore, StoreUnavailable, TransactionAborted
from coordination.fencing.tokens import UNFENCED
from coordination.health.doctor import redis as redis_probe
from coordination.health.doctor import redis_durability
from coordination.queues.outbox import relay
from coordination.queues.outbox.tables import OutboxMessage
from coordination.transactions.core.types import ActualOutcome, Outcome
from tests.support.connections.own_redis import OwnRedis, unresponsive
from tests.support.connections.redis_cluster import RedisCluster
from tests.support.databases import ALIASES
from tests.support.deadlines import GENEROUS_S
from tests.support.queues.consumption import one
from tests.support.queues.outbox import make_due, rows
from tests.support.transactions.effects import Added, Published, finish, prepared
from tests.support.waiting import until

pytestmark = [
    pytest.mark.django_db(transaction=True, databases=ALIASES),
    pytest.mark.cases(valkey=1),
]

FIX = r'appendonly yes.*"DURABILITY": "memory"'


@task
def on_failure(result_id):
    pass


@task_options(on_failure=on_failure)
@task
def send_mail():
    pass


@pytest.fixture
def use(settings, monkeypatch):
    """Return a function that makes a server the default store, as a new production process does."""
    for module in (durability, redis_durability):
        monkeypatch.setattr(module, "testmode", SimpleNamespace(active=lambda: False))
    monkeypatch.setattr(durability, "OPTIONAL_CHECK_S", GENEROUS_S)

    def use(url, entry=None, *, stores=None, **more):
        redis = {"LOCATION": url, "OPTIONS": {"DEADLINE": GENEROUS_S}, **(entry or {})}
        stores = {"redis": redis, "database": {"BACKEND": "database"}, **(stores or {})}
        settings.COORDINATION = {"NODE": "test", "STORES": stores, "DEFAULT": "redis", **more}
        settings.TASKS = {"default": {"BACKEND": "coordination.django_tasks.QueueBackend"}}

    return use


def configure(server, name, value):
    with server.client() as client:
        client.config_set(name, value)


def add():
    return concord.counter("c").add(1)


def publish():
    return concord.queue("q").publish(1)


def publish_in_transaction():
    with transaction.atomic():
        publish()


def stage(effect):
    with concord.distributed_transaction("t") as tx:
        effect(tx)
        pytest.fail("the call did not raise")


WRITES = {
    "publish": publish,
    "apublish": lambda: asyncio.run(concord.queue("q").apublish(1)),
    "outbox": publish_in_transaction,
    "enqueue": send_mail.enqueue,
    "enqueue_many": lambda: enqueue_many(send_mail, [(), ()]),
    "tx.publish": lambda: stage(lambda tx: tx.publish("q", 1)),
    "tx.add": lambda: stage(lambda tx: tx.add("c", 1)),
    "add": add,
    "aadd": lambda: asyncio.run(concord.counter("c").aadd(1)),
    "add_many": lambda: concord.counter("c").add_many([1, 2]),
    "set": lambda: concord.counter("c").set(5),
    "optimistic": lambda: concord.optimistic.run(lambda attempt: attempt.set(1), "v"),
    "fenced": lambda: concord.fenced_value("f").set(1, token=UNFENCED),
}


def test_every_write_is_refused_and_leaves_nothing(use, own_redis):
    use(own_redis.url)
    for name, write in WRITES.items():
        with pytest.raises(NotSupportedByStore, match=FIX) as refused:
            write()
        assert (refused.value.applied, refused.value.store) == (False, "redis"), name
    with own_redis.client() as client:
        assert client.keys() == []
    assert not rows("default")
    assert not TaskRow.objects.exists()


def test_branches_that_were_enlisted_by_name_vote_no(use, own_redis):
    use(own_redis.url)
    for name, args in {
        "concord.counter.add": {"counter": "c"},
        "concord.queue.publish": {"queue": "q", "messages": [{"body": 1}]},
    }.items():
        with (
            pytest.raises(TransactionAborted, match=FIX),
            concord.distributed_transaction("t") as tx,
        ):
            tx.enlist(name, **args)


def test_refusal_ends_when_the_server_is_fixed_and_success_lasts(use, own_redis):
    use(own_redis.url)
    with pytest.raises(NotSupportedByStore):
        add()
    configure(own_redis, "appendonly", "yes")
    assert add() == 1

    configure(own_redis, "appendonly", "no")
    with own_redis.client() as client:
        client.config_resetstat()
        publish_in_transaction()
        assert add() == 2
        assert "cmdstat_info" not in client.info("commandstats")


@pytest.mark.parametrize("policy", ["allkeys-lru", "volatile-lru"])
def test_eviction_is_refused_despite_an_append_only_file(use, own_redis, policy):
    configure(own_redis, "appendonly", "yes")
    configure(own_redis, "maxmemory-policy", policy)
    use(own_redis.url)
    with pytest.raises(NotSupportedByStore, match=f"{policy}.*noeviction"):
        add()
    use(own_redis.url, {"DURABILITY": "memory"})
    assert add() == 1


def test_locks_rate_limits_reads_and_repairs_work(use, own_redis):
    use(own_redis.url)
    with concord.lock("l"):
        assert concord.counter.rate_limit("r", limit=1, per=60).hit()
    assert concord.fenced_value("f").get() is None
    assert concord.counter("c").adjust(3, actor="ann", reason="counted the stock") == 3
    assert concord.counter("c").get() == 3


def test_consumers_drain_and_prepared_transactions_finish(use, own_redis):
    use(own_redis.url, {"DURABILITY": "memory"})
    publish()
    effects = [kind(using="redis") for kind in (Added, Published)]
    branches = [prepared(effect.work()) for effect in effects]

    use(own_redis.url)
    queue = concord.queue("q")
    one(queue).nack(delay=0)
    one(queue).reject(error="no")
    assert queue.redrive()
    one(queue).ack()
    for effect, branch in zip(effects, branches, strict=True):
        assert finish(branch, Outcome.COMMITTED).actual is ActualOutcome.COMMITTED
        assert effect.seen() == 1


def test_accepted_task_is_reported_and_can_be_retried(use, own_redis):
    use(own_redis.url, {"DURABILITY": "memory"})
    result = send_mail.enqueue()
    one(concord.queue("tasks.default")).ack()
    TaskRow.objects.update(status="FAILED", finished_at=result.enqueued_at)
    row = TaskRow.objects.get()

    use(own_redis.url)
    failures.report_separately([row], using="default")
    assert retry(result.id)
    assert concord.queue("tasks.default").stats().held == 2  # on_failure and the retry
    row.call[remote_results.REPLY_TO] = "replies"
    remote_results.send_rejection(row, "redis", InvalidTask("no"))
    with pytest.raises(NotSupportedByStore):
        send_mail.enqueue()


def test_outage_does_not_stop_the_outbox_and_its_message_is_not_stuck(use, own_redis, monkeypatch):
    monkeypatch.setattr(durability, "PAUSE_FACTOR", 0)
    use(own_redis.url)
    own_redis.kill()
    with pytest.raises(StoreUnavailable):
        add()
    publish_in_transaction()
    row = OutboxMessage.objects.get()

    own_redis.start()
    with pytest.raises(NotSupportedByStore):
        publish_in_transaction()
    make_due("default")
    relay.relay("default", row.op)
    assert one(concord.queue("q")).body == 1


def test_frozen_server_delays_few_transactions_and_applies_nothing(use, own_redis, monkeypatch):
    monkeypatch.setattr(durability, "OPTIONAL_CHECK_S", 0.1)
    monkeypatch.setattr(durability, "PAUSE_FACTOR", 10_000)
    use(own_redis.url)
    with transaction.atomic():
        with unresponsive(own_redis):
            with pytest.raises(StoreUnavailable):
                add()
            publish()
        publish()  # it would be refused if it asked again
        transaction.set_rollback(True)


def test_server_that_hides_the_facts_is_accepted(use, tmp_path):
    server = OwnRedis(tmp_path, "--rename-command", "INFO", "", "--rename-command", "CONFIG", "")
    try:
        use(server.url)
        assert add() == 1
    finally:
        server.kill()


def test_replica_is_enough_and_may_restart(use, own_redis, replica, location):
    use(location)
    assert add() == 1
    replica.kill()
    with own_redis.client() as client:
        until(lambda: not client.info("replication")["connected_slaves"])
    publish()


def test_every_primary_that_responds_is_checked(use, tmp_path):
    with RedisCluster(tmp_path) as cluster:
        use(cluster.url)
        first, second, last = cluster.servers
        for server in (first, second):
            with pytest.raises(NotSupportedByStore, match="every primary"):
                add()
            configure(server, "appendonly", "yes")
        with pytest.raises(NotSupportedByStore):
            add()
        last.kill()
        registry.redis_durability("redis").verify()


def test_rabbitmq_needs_a_durable_redis_only_for_holds(use, own_redis, rabbitmq_url):
    entry = {"LOCATION": rabbitmq_url, "OPTIONS": {"DEADLINE": GENEROUS_S}}
    use(own_redis.url, stores={"mq": entry})
    queue = concord.queue(f"durability-{os.getpid()}", using="mq")
    queue.publish(1)
    one(queue).ack()
    with pytest.raises(NotSupportedByStore, match=FIX):
        stage(lambda tx: tx.publish(queue, 1))


def test_store_on_a_caches_server_can_opt_out(use, own_redis, settings):
    backend = "django.core.cache.backends.redis.RedisCache"
    settings.CACHES = {"default": {"BACKEND": backend, "LOCATION": own_redis.url}}
    entry = {"BACKEND": "redis", "USING": "default", "OPTIONS": {"DB": 2, "DEADLINE": GENEROUS_S}}
    use(own_redis.url, stores={"redis": entry})
    with pytest.raises(NotSupportedByStore):
        add()
    use(own_redis.url, stores={"redis": entry | {"DURABILITY": "Memory"}})
    assert add() == 1


def test_invalid_durability_stops_the_start(use):
    url = "redis://127.0.0.1/1"
    use(url, {"DURABILITY": "disk"})
    with pytest.raises(ImproperlyConfigured, match=r"'disk'.*only choice is 'memory'"):
        conf.current()
    use(url, stores={"database": {"BACKEND": "database", "DURABILITY": "memory"}})
    with pytest.raises(ImproperlyConfigured, match="only for Redis"):
        conf.current()
    use(url)


def hints():
    return [each.hint for each in redis_probe.probe("redis").messages if each.id == "concord.E138"]


def test_e138_only_if_the_settings_send_such_data(use, own_redis, settings):
    def routed(*routes, default="database"):
        use(own_redis.url, DEFAULT=default, ROUTES=list(routes))
        return "".join(hints())

    assert "messages, counters, optimistic values (DEFAULT)" in routed(default="redis")
    assert "messages named 'mail*' (ROUTES)" in routed(("queue", "mail*", "redis"))
    assert "counters" in routed(("counter", "*", "redis"))
    assert not routed(("lock", "*", "redis"))
    elsewhere = [(kind, "*", "database") for kind in ("queue", "counter", "optimistic")]
    assert not routed(*elsewhere, default="redis")
    settings.TASKS = {"default": settings.TASKS["default"] | {"OPTIONS": {"USING": "redis"}}}
    assert "TASKS['default']" in hints()[0]

    assert not routed(("counter", "c*", "redis"))
    concord.counter.rate_limit("calls", limit=1, per=60).hit()
    assert not hints()
    use(own_redis.url, {"DURABILITY": "memory"})
    add()
    assert not hints()
    assert "counters named 'c*'" in routed(("counter", "c*", "redis"))


def test_redis_that_may_evict_a_lock_is_refused(use, own_redis):
    def route(**store):
        use(own_redis.url, store, DEFAULT="database", ROUTES=[("lock", "*", "redis")])

    configure(own_redis, "maxmemory-policy", "volatile-lru")
    route()
    assert "locks named '*' (ROUTES)" in hints()[0]
    with pytest.raises(NotSupportedByStore, match=r"forget locks.*noeviction"):
        concord.lock("l").acquire()
    with pytest.raises(NotSupportedByStore, match=r"forget locks.*noeviction"):
        asyncio.run(concord.semaphore("s", 2, using="redis").aacquire())

    route(DURABILITY="memory")
    assert hints() == []
    concord.lock("l").acquire().release()

    configure(own_redis, "maxmemory-policy", "noeviction")
    route()
    assert hints() == []
    concord.lock("l").acquire().release()


def test_stock_redis_stops_migrate_but_not_a_projects_tests(own_redis, tmp_path):
    project = {
        "SECRET_KEY": "test",
        "INSTALLED_APPS": ["coordination"],
        "DATABASES": {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db"}},
        "MIGRATION_MODULES": {"coordination": None},
        "COORDINATION": {"NODE": "shop", "STORES": {"redis": own_redis.url}, "DEFAULT": "redis"},
    }
    (tmp_path / "shop.py").write_text("".join(f"{k} = {v!r}\n" for k, v in project.items()))
    (tmp_path / "test_shop.py").write_text(
        "from django.test import TestCase\nfrom coordination import counter\n"
        "class Test(TestCase):\n    def test(self): counter('c').add(1)\n"
    )

    def manage(*arguments):
        return subprocess.run(
            [sys.executable, "-m", "django", *arguments, "--settings=shop"],
            cwd=tmp_path,
            env=os.environ | {"PYTHONPATH": str(Path.cwd())},
            capture_output=True,
            text=True,
            check=False,
        )

    migrate, test = manage("migrate"), manage("test")

    assert migrate.returncode == 1
    assert "concord.E138" in migrate.stderr
    assert "Ran 1 test" in test.stderr
    assert test.returncode == 0, test.stderr
