"""A site that skips a step of "stop, migrate, start" is refused, and continues after the step."""

import json

import pytest
from redis import Redis

from coordination.connections.format_stamps import REDIS_KEY
from coordination.queues.stores.redis.keys import key_of
from tests.support.celery_outbox.site import celery_site
from tests.support.formats.old_site import (
    BEFORE_FORMAT_10,
    START,
    Release,
    has_format_10,
    manage,
    sql,
)
from tests.support.waiting import until

ATTEMPT = """
import asyncio, json, subprocess, sys
from django.db import connection, transaction
from coordination import StoreUnavailable, counter, lock, queue
from coordination.models import TaskRow

def in_savepoint():
    with transaction.atomic(), transaction.atomic():
        counter("saved", using="database").add(1)

def attempt(calls):
    results = {}
    for name, call in calls.items():
        try:
            call()
            results[name] = "done"
        except StoreUnavailable as error:
            results[name] = str(error)
    print(json.dumps(results))
"""
EVERY_STORE = """
calls = {
    "redis": lambda: counter("stock", using="redis").add(1),
    "async": lambda: asyncio.run(counter("awaited", using="redis").aadd(1)),
    "zookeeper": lambda: counter("stock", using="zookeeper").add(1),
    "lock file": lambda: lock("order", using="file").acquire().release(),
    "sqlite": lambda: counter("stock", using="file").add(1),
    "own session": lambda: lock("order", using="database").acquire().release(),
    "savepoint": in_savepoint,
    "model": TaskRow.objects.count,
}
attempt(calls)
with connection.cursor() as cursor:
    cursor.execute("SELECT count(*) FROM django_migrations")
for alias in ("default", "file"):
    command = [sys.executable, "-m", "django", "migrate", "-v0", f"--database={alias}"]
    subprocess.run(command, check=True)
attempt(calls)
assert [counter("stock", using=it).get() for it in ("redis", "zookeeper", "file")] == [1, 1, 1]
"""
TWO_STORES = """
attempt({it: lambda it=it: counter("stock", using=it).add(1) for it in ("redis", "database")})
"""


def results(project, code):
    return [
        json.loads(it) for it in project.python("-c", START + ATTEMPT + code).stdout.splitlines()
    ]


def redis_of(project):
    return Redis.from_url(project.settings["COORDINATION"]["STORES"]["redis"]["LOCATION"])


def test_every_store_is_refused_until_migrate_has_run(old_project, zookeeper_hosts):
    stores = old_project.settings["COORDINATION"]["STORES"]
    location = f"{zookeeper_hosts}/{old_project.database['NAME']}"
    stores["zookeeper"] = stores["redis"] | {"BACKEND": "zookeeper", "LOCATION": location}
    stores["file"] = stores["database"] | {"USING": "file"}
    file = {"ENGINE": "django.db.backends.sqlite3", "NAME": "file.sqlite3"}
    old_project.settings["DATABASES"]["file"] = file
    old_project.python(
        "-m", "django", "migrate", "coordination", BEFORE_FORMAT_10, "--database=file"
    )

    before, after = results(old_project, EVERY_STORE)

    for name, error in before.items():
        alias = "file" if name in ("lock file", "sqlite") else "default"
        assert error.endswith(f"run manage.py migrate --database={alias}."), name
    assert set(after.values()) == {"done"}
    with redis_of(old_project) as redis:
        assert redis.get(REDIS_KEY) == b"10"


@pytest.mark.usefixtures("migrated")
def test_redis_without_a_stamp_starts_in_todays_format_and_a_later_one_is_refused(bare_project):
    with redis_of(bare_project) as redis:
        # The second process finds keys and no stamp, as after a flush under running processes.
        for _ in range(2):
            assert results(bare_project, TWO_STORES) == [{"redis": "done", "database": "done"}]
        redis.set(REDIS_KEY, 11)
        bare_project.python("-m", "django", "migrate")
        sql(bare_project, "ALTER TABLE concord_format_10 RENAME TO concord_format_11")

        (found,) = results(bare_project, TWO_STORES)

    assert all("has Concord's storage format 11" in error for error in found.values()), found


@pytest.mark.usefixtures("migrated")
def test_queue_from_an_old_backup_is_refused_until_migrate_has_run(bare_project):
    publish = "attempt({'mail': lambda: queue('mail').publish(1)})"
    results(bare_project, publish)
    old = {
        "visibility_ms": 30_000,
        "max_attempts": 7,
        "dead_letter": "mail.dlq",
        "max_length": None,
    }
    with redis_of(bare_project) as redis:
        redis.hset(key_of("mail", "config"), "d", json.dumps(old))

    (before,) = results(bare_project, publish)
    printed = bare_project.python("-m", "django", "migrate").stderr

    assert "Run manage.py migrate" in before["mail"]
    assert "Queue 'mail' in 'redis' keeps max_attempts=7" in printed
    check = "assert queue('mail').declared.max_attempts == 7\n"
    assert results(bare_project, check + publish) == [{"mail": "done"}]


def test_migrate_changes_nothing_while_a_store_is_down(old_project):
    store = old_project.settings["COORDINATION"]["STORES"]["redis"]
    store["LOCATION"] = f"unix://{old_project.folder}/no.sock"

    done = manage(old_project, "migrate", "--skip-checks")

    assert "Every store must be reachable" in done.stderr
    assert not has_format_10(old_project)


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("heartbeats", ["redis", "database"])
def test_migrate_refuses_a_running_release_and_outwaits_a_killed_one(old_project, heartbeats):
    concord = old_project.settings["COORDINATION"]
    redis = redis_of(old_project)
    if heartbeats == "database":
        del concord["STORES"]["redis"]
        concord["DEFAULT"] = "database"
    release = Release(old_project, "0.9.0")

    with redis, release.running("-m", "django", "concord", "--skip-checks", "sweep") as sweeper:
        until(
            lambda: redis.keys("*:workers") or sql(old_project, "TABLE concord_heartbeat"),
            within_s=120,
        )
        concord["NODE"] = "renamed"
        refused = manage(old_project, "migrate")

    assert refused.returncode == 1
    assert f"sweep (pid {sweeper.pid} on " in refused.stderr
    assert "if a listed process is dead" in refused.stderr
    assert not has_format_10(old_project)
    old_project.python("-m", "django", "migrate")
    assert has_format_10(old_project)


def test_celery_site_keeps_its_tasks_until_the_format_is_right(request):
    with celery_site(request, "redis") as site:
        site.send("idle", "early", "format")
        site.sql("ALTER TABLE concord_format_10 RENAME TO set_aside")

        worker = site.worker("format")
        with pytest.raises(ChildProcessError, match=r"manage\.py migrate"):
            site.caller()("idle.apply_async(['refused'], queue='format').id")
        site.wait(lambda: "manage.py migrate" in worker.log())
        assert site.starts("early") == 0

        site.sql("ALTER TABLE set_aside RENAME TO concord_format_10")

        assert site.settled("format") == {"succeeded": 1}
        assert (site.starts("early"), site.starts("refused")) == (1, 0)
