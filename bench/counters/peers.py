"""The cases of other counters: redis-py, kazoo and Django's ORM."""

from collections.abc import Callable
from functools import cache, partial
from typing import Any

import redis
from django.db import models

from bench.counters import case_names
from bench.counters.implementation import BATCH_SIZE, CounterImplementation
from bench.harness.addresses import redis_url, zookeeper_hosts


class Row(models.Model):
    """A counter row that is updated with F(), as Django's documentation recommends."""

    name = models.CharField(max_length=200, primary_key=True)
    value = models.BigIntegerField(default=0)

    class Meta:
        app_label = "bench"
        db_table = "bench_counter"

    def __str__(self) -> str:
        return self.name


def _client() -> redis.Redis:
    return redis.Redis.from_url(redis_url())


def _incr(name: str) -> Callable[[], None]:
    return partial(_client().incr, name)


def _incr_pipelined(name: str) -> Callable[[], None]:
    client = _client()

    def operation() -> None:
        pipeline = client.pipeline(transaction=False)
        for _ in range(BATCH_SIZE):
            pipeline.incr(name)
        pipeline.execute()

    return operation


def _watch(name: str) -> Callable[[], None]:
    client = _client()

    def operation() -> None:
        with client.pipeline() as pipeline:
            while True:
                try:
                    pipeline.watch(name)
                    value = int(pipeline.get(name) or 0)
                    pipeline.multi()
                    pipeline.set(name, value + 1)
                    pipeline.execute()
                except redis.WatchError:
                    continue
                return

    return operation


def redis_value(name: str) -> int:
    return int(_client().get(name) or 0)


@cache
def _kazoo_client() -> Any:
    from kazoo.client import KazooClient

    client: Any = KazooClient(zookeeper_hosts())
    client.start()
    return client


def _kazoo(name: str) -> Callable[[], None]:
    own = _kazoo_client().Counter(f"/bench/{name}")

    def operation() -> None:
        nonlocal own
        own += 1  # returns the same object

    return operation


def _kazoo_value(name: str) -> int:
    value: int = _kazoo_client().Counter(f"/bench/{name}").value
    return value


def _orm(name: str, *, using: str) -> Callable[[], None]:
    rows = Row.objects.using(using)
    rows.bulk_create([Row(name=name)], ignore_conflicts=True)

    def operation() -> None:
        if rows.filter(name=name).update(value=models.F("value") + 1) != 1:
            raise RuntimeError("the counter's row is missing")

    return operation


def orm_value(name: str, *, using: str) -> int:
    return Row.objects.using(using).get(name=name).value


def _with_orm(name: str, using: str) -> CounterImplementation:
    return CounterImplementation(
        name=name, make=partial(_orm, using=using), value=partial(orm_value, using=using)
    )


ON_REDIS = (
    CounterImplementation(name=case_names.INCR, make=_incr, value=redis_value),
    CounterImplementation(
        name=case_names.INCR_PIPELINED, make=_incr_pipelined, value=redis_value, each=BATCH_SIZE
    ),
    CounterImplementation(name=case_names.WATCH, make=_watch, value=redis_value),
)
KAZOO_COUNTER = CounterImplementation(
    name=case_names.KAZOO, make=_kazoo, value=_kazoo_value, chunk_s=0.1
)
ORM_ON_POSTGRESQL = _with_orm(case_names.ORM_POSTGRESQL, "default")
ORM_ON_SQLITE = _with_orm(case_names.ORM_SQLITE, "bench_sqlite")
