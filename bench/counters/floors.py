"""Hand-written counters that record an event with each addition, in one round trip."""

import secrets
from collections.abc import Callable
from functools import partial

import redis

from bench import floor_tables
from bench.counters import case_names
from bench.counters.implementation import CounterImplementation
from bench.counters.peers import orm_value, redis_value
from bench.harness.addresses import redis_url

_ADD_AND_RECORD = """
local value = redis.call('INCRBY', KEYS[1], ARGV[1])
redis.call('XADD', KEYS[2], 'MAXLEN', '~', '10000', '*', 'e', value)"""
_ADD_KEY = f"{_ADD_AND_RECORD} return value"
_ADD_KEY_ONCE = f"""
local saved = redis.call('GET', KEYS[3])
if saved then return tonumber(saved) end
{_ADD_AND_RECORD}
redis.call('SET', KEYS[3], value, 'EX', 86400)
return value"""
# A repeated op id violates the primary key, which rolls the addition back.
_ADD_ROW_ONCE = """
WITH added AS (
    INSERT INTO bench_counter AS counter VALUES (%(name)s, 1)
    ON CONFLICT (name) DO UPDATE SET value = counter.value + 1 RETURNING *),
saved AS (INSERT INTO bench_result (op_id, value) SELECT %(op_id)s, value FROM added)
INSERT INTO bench_event (subject, change, details) SELECT name, 'added', to_jsonb(value) FROM added
RETURNING details"""


def _add_key(name: str) -> Callable[[], None]:
    client = redis.Redis.from_url(redis_url())
    return partial(client.evalsha, client.script_load(_ADD_KEY), 2, name, "bench:events", 1)


def _add_key_once(name: str) -> Callable[[], None]:
    client = redis.Redis.from_url(redis_url())
    script = client.script_load(_ADD_KEY_ONCE)

    def operation() -> None:
        client.evalsha(script, 3, name, "bench:events", secrets.token_hex(12), 1)

    return operation


def _add_row_once(name: str) -> Callable[[], None]:
    cursor = floor_tables.connect().cursor()

    def operation() -> None:
        cursor.execute(_ADD_ROW_ONCE, {"name": name, "op_id": secrets.token_hex(12)}).fetchone()

    return operation


ON_REDIS = (
    CounterImplementation(name=case_names.INCR_EVENT, make=_add_key, value=redis_value),
    CounterImplementation(name=case_names.INCR_RESULT, make=_add_key_once, value=redis_value),
)
ON_POSTGRESQL = CounterImplementation(
    name=case_names.UPSERT_RESULT, make=_add_row_once, value=partial(orm_value, using="default")
)
