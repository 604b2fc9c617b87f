"""Stand-ins and checks for the migration guide."""

import pytest
from django.conf import settings
from django.core.cache import cache
from django_redis import get_redis_connection
from django_redis.cache import RedisCache

from coordination import LockTimeout, NotSupportedByStore, lock, queue
from tests.support.guides.django_tasks import run_worker_until_finished as run_worker

shipped, reindexed = [], []
ship, reindex = shipped.append, reindexed.append


def run_worker_until_finished(result):
    run_worker(result)


def check_lock_differences(client):
    with client.lock("order:1"), lock("order:1", wait=0):  # neither excludes the other
        assert lock("order:1").info().holders
        assert lock("order:1").acquire(wait=0) is None
        with pytest.raises(LockTimeout), lock("order:1", wait=0):
            pass


def fill_django_redis():
    cache.set_many({"read": "old", "written": "old"}, 300)


def check_cache_differences():
    django_redis = RedisCache(settings.CACHES["default"]["LOCATION"], {})
    assert cache.get("read") == "old"
    assert 0 < cache.ttl("read") <= 300

    django_redis.delete("read")
    with cache.reading("linearizable"):
        assert cache.get("read") == "old"

    cache.set("written", "new")
    assert django_redis.get("written") is None

    with cache.lock("job"):
        assert not django_redis.lock("job").acquire(blocking=False)
    with pytest.raises(NotSupportedByStore):
        get_redis_connection()

    cache.clear()
    assert cache.get("read") is None


def fill_djangos_cache():
    cache.set_many({"text": "old", "number": 7}, 300)


def check_djangos_values_are_read():
    assert cache.get("text") == "old"
    assert cache.incr("number") == 8
    assert 0 < cache.ttl("text") <= 300


def check_task_differences(task):
    with lock("update-index:1"):
        task.delay(1)
        task(1)
        task.delay(2)
    task.delay(2)

    assert reindexed == [2, 2]


def check_dedup_outlasts_the_message():
    (message,) = queue("reindex").reserve(10)
    message.ack()

    queue("reindex").publish({"product": 7}, dedup_id="product:7")

    assert queue("reindex").stats().held == 0
