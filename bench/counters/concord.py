"""The cases of Concord's counters on every store, through the public API."""

import secrets
from collections.abc import Callable
from functools import partial

from bench.counters import case_names
from bench.counters.implementation import BATCH_SIZE, CounterImplementation
from bench.harness.addresses import require_store
from coordination import counter


def _add(name: str, *, using: str, shards: int = 1) -> Callable[[], None]:
    require_store(using)
    tally = counter(name, using=using, shards=shards)

    def operation() -> None:
        tally.add(1)

    return operation


def _add_op_id(name: str) -> Callable[[], None]:
    tally = counter(name, using="redis")

    def operation() -> None:
        tally.add(1, op_id=secrets.token_hex(12))

    return operation


def _add_many(name: str, *, using: str) -> Callable[[], None]:
    tally, ones = counter(name, using=using), [1] * BATCH_SIZE

    def operation() -> None:
        for each in tally.add_many(ones):
            if not isinstance(each, int):
                raise each

    return operation


def _compare_and_set(name: str) -> Callable[[], None]:
    tally = counter(name, using="redis")

    def operation() -> None:
        while True:
            value = tally.get()
            if tally.compare_and_set(value, value + 1):
                return

    return operation


def _value(name: str, *, using: str, shards: int = 1) -> int:
    return counter(name, using=using, shards=shards).get()


def _adding(
    name: str, using: str, *, shards: int = 1, chunk_s: float = 0.04
) -> CounterImplementation:
    options = {"using": using, "shards": shards}
    return CounterImplementation(
        name=name, make=partial(_add, **options), value=partial(_value, **options), chunk_s=chunk_s
    )


def _adding_many(name: str, using: str) -> CounterImplementation:
    return CounterImplementation(
        name=name,
        make=partial(_add_many, using=using),
        value=partial(_value, using=using),
        each=BATCH_SIZE,
    )


ON_REDIS = (
    _adding(case_names.ADD, "redis"),
    CounterImplementation(
        name=case_names.ADD_OP_ID, make=_add_op_id, value=partial(_value, using="redis")
    ),
    _adding_many(case_names.ADD_MANY, "redis"),
    CounterImplementation(
        name=case_names.CAS, make=_compare_and_set, value=partial(_value, using="redis")
    ),
)
ON_POSTGRESQL = (
    _adding(case_names.ADD_POSTGRESQL, "database"),
    _adding(case_names.ADD_SHARDS, "database", shards=8),
    _adding_many(case_names.ADD_MANY_POSTGRESQL, "database"),
)
ON_SQLITE = _adding(case_names.ADD_SQLITE, "sqlite")
ON_ZOOKEEPER = _adding(case_names.ADD_ZOOKEEPER, "zookeeper", chunk_s=0.1)
