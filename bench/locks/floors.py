"""Hand-written locks with a lease, a fencing token, waiters in order, and an event for each change.

They renew no lease, and a holder that dies or hangs stalls its waiters.
"""

import secrets
from collections.abc import Iterator
from contextlib import contextmanager

import redis

from bench import floor_tables
from bench.harness.addresses import redis_url
from bench.locks.case_names import LEASE_ROW, LEASE_SCRIPTS
from bench.locks.implementation import LEASE_S, WAIT_S, Hold, LockImplementation

# The advisory lock only queues the waiters. The row is the lock.
_ACQUIRE_ROW = f"""
WITH granted AS (
    INSERT INTO bench_lease AS lease
    SELECT %(name)s, %(holder)s, 1, clock_timestamp() + interval '{LEASE_S} s'
    FROM pg_advisory_lock(hashtext(%(name)s))
    ON CONFLICT (name) DO UPDATE
        SET holder = excluded.holder, token = lease.token + 1, expires_at = excluded.expires_at
        WHERE lease.expires_at < clock_timestamp()
    RETURNING *)
INSERT INTO bench_event (subject, change, details)
SELECT name, 'acquired', to_jsonb(granted) FROM granted"""
# A release that a crash loses only lets the lease expire, so it needs no flush.
_RELEASE_ROW = """
WITH released AS (
    UPDATE bench_lease SET holder = NULL, expires_at = '-infinity'
    WHERE name = %(name)s AND holder = %(holder)s RETURNING name, token)
INSERT INTO bench_event (subject, change, details)
SELECT name, 'released', to_jsonb(token) FROM released
RETURNING set_config('synchronous_commit', 'off', true), pg_advisory_unlock(hashtext(subject))"""

_GRANT = f"""
local function grant(holder)
    redis.call('SET', KEYS[1], holder, 'EX', {LEASE_S})
    local token = redis.call('INCR', KEYS[1] .. ':token')
    redis.call('XADD', 'bench:events', 'MAXLEN', '~', 10000, '*', KEYS[1], holder, 'token', token)
    return token
end"""
_ACQUIRE_KEY = f"""{_GRANT}
if redis.call('EXISTS', KEYS[1]) == 0 then return grant(ARGV[1]) end
redis.call('RPUSH', KEYS[1] .. ':waiters', ARGV[1])"""
_RELEASE_KEY = f"""{_GRANT}
if redis.call('GET', KEYS[1]) ~= ARGV[1] then return 0 end
redis.call('XADD', 'bench:events', 'MAXLEN', '~', 10000, '*', KEYS[1], 'released')
local waiter = redis.call('LPOP', KEYS[1] .. ':waiters')
if waiter then return redis.call('RPUSH', waiter, grant(waiter)) end
return redis.call('DEL', KEYS[1])"""


def _in_postgresql() -> Hold:
    cursor = floor_tables.connect().cursor()

    @contextmanager
    def hold(name: str) -> Iterator[str]:
        lease = {"name": name, "holder": secrets.token_hex(12)}
        if cursor.execute(_ACQUIRE_ROW, lease).rowcount != 1:
            raise RuntimeError("the previous holder did not release its lease")
        yield lease["holder"]
        if cursor.execute(_RELEASE_ROW, lease).rowcount != 1:
            raise RuntimeError("the lease expired")

    return hold


def _in_redis() -> Hold:
    client = redis.Redis.from_url(redis_url())
    acquire = client.script_load(_ACQUIRE_KEY)
    release = client.script_load(_RELEASE_KEY)

    @contextmanager
    def hold(name: str) -> Iterator[None]:
        holder = secrets.token_hex(12)
        if not (client.evalsha(acquire, 1, name, holder) or client.blpop([holder], WAIT_S)):
            raise RuntimeError("still busy")
        yield
        if not client.evalsha(release, 1, name, holder):
            raise RuntimeError("the lease expired")

    return hold


ON_POSTGRESQL = LockImplementation(name=LEASE_ROW, make=_in_postgresql)
ON_REDIS = LockImplementation(name=LEASE_SCRIPTS, make=_in_redis)
