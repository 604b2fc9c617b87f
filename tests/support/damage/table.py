"""The table of damage: what is done to which store, and which alarm must follow."""

import json
from collections.abc import Callable
from operator import methodcaller
from typing import NamedTuple

from kazoo.exceptions import BadVersionError, NotEmptyError

from tests.support.waiting import until

COUNTERS, LOCKS, QUEUES = "counter_history", "mutual_exclusion", "queue_balance"
CACHES, ATOMICITY = "cache_staleness", "atomicity"
WAYS = ("change", "delete", "duplicate", "flush", "roll_back")
#: The row's verdict must become VIOLATED.
VIOLATED = None
#: Incidents, as their cause and subject.
LOST, CACHE_LOST = "data_lost damaged", "data_lost cache default"


class Row(NamedTuple):
    verdict: str
    store: str
    way: str
    damage: Callable
    alarm: str

    @property
    def is_before_import(self):
        return self.store.endswith("_unimported")

    def __str__(self):
        return f"{self.verdict}-{self.store}-{self.way}"


ROWS = []


def rows(verdict, stores, **ways):
    """Add a row for each store and way. A way is a pair of the damage and its alarm."""
    for store in stores.split():
        for way, (damage, alarm) in ways.items():
            ROWS.append(Row(verdict, store, way, damage, alarm or verdict))


def sql(text):
    return methodcaller("sql", text)


def lua(pattern, script):
    return methodcaller("edit", pattern, script)


def on_nodes(change):
    """Return a damage that calls `change` with a ZooKeeper client, until the load lets it win."""

    def damage(store):
        with store.client() as client:
            until(lambda: change(client) or True, retry_on=(BadVersionError, NotEmptyError))

    return damage


FLUSH, ROLL_BACK = methodcaller("flush"), methodcaller("roll_back")
DELETE = "redis.call('DEL', key)"

for verdict, other in ((COUNTERS, "zookeeper"), (LOCKS, "zookeeper"), (QUEUES, "rabbitmq")):
    rows(
        verdict,
        f"postgresql redis sqlite {other}",
        flush=(FLUSH, LOST),
        roll_back=(ROLL_BACK, LOST),
    )


# Counters. A duplicate is an addition that is applied again: it raises the value and the version.


def add_in_sql(value, version):
    change = f"value = value + {value}, version = version + {version}"
    return sql(f"UPDATE concord_counter SET {change} WHERE name = 'target'")


def add_in_redis(value, version):
    script = f"""
        local value, version = string.match(redis.call('GET', key), '(%d+) (%d+)')
        redis.call('SET', key, (value + {value}) .. ' ' .. (version + {version}))"""
    return lua("*:value:target", script)


def add_in_zookeeper(value, version):
    def change(client):
        data, stat = client.get(COUNTER_NODE)
        fields = json.loads(data)
        fields[:2] = fields[0] + value, fields[1] + version
        client.set(COUNTER_NODE, json.dumps(fields).encode(), stat.version)

    return on_nodes(change)


COUNTER_NODE = "/concord/counters/target"
for stores, add, delete in (
    ("postgresql sqlite", add_in_sql, sql("DELETE FROM concord_counter WHERE name = 'target'")),
    ("redis", add_in_redis, lua("*:value:target", DELETE)),
    ("zookeeper", add_in_zookeeper, on_nodes(methodcaller("delete", COUNTER_NODE, recursive=True))),
):
    rows(
        COUNTERS,
        stores,
        change=(add(90, 0), VIOLATED),
        delete=(delete, LOST),
        duplicate=(add(1, 1), VIOLATED),
    )


# Locks: the holder gets another token, disappears, or gets a twin.


def duplicate_rows(table, where, change):
    return sql(f"""
        CREATE TEMPORARY TABLE twin AS SELECT * FROM {table} WHERE {where};
        UPDATE twin SET {change}; INSERT INTO {table} SELECT * FROM twin""")


for store, table, holder in (
    (
        "postgresql",
        "concord_lock_claim",
        "lock_id = (SELECT id FROM concord_lock WHERE name = 'target')",
    ),
    ("sqlite", "claim", "name = 'target'"),
):
    rows(
        LOCKS,
        store,
        change=(sql(f"UPDATE {table} SET token = token + 7 WHERE {holder}"), VIOLATED),
        delete=(sql(f"DELETE FROM {table} WHERE {holder}"), LOST),
        duplicate=(duplicate_rows(table, holder, "call = 'twin'"), VIOLATED),
    )

HELD, HOLDER = "*:held:*target", "local id, record = unpack(redis.call('HGETALL', key))"
OTHER_TOKEN = r"(string.gsub(record, '^(.-\n.-\n.-\n)1', '%12'))"
rows(
    LOCKS,
    "redis",
    change=(lua(HELD, f"{HOLDER} redis.call('HSET', key, id, {OTHER_TOKEN})"), VIOLATED),
    delete=(lua(HELD, DELETE), LOST),
    duplicate=(lua(HELD, f"{HOLDER} redis.call('HSET', key, 'twin', record)"), VIOLATED),
)
LOCK_NODE = "/concord/lock/target"


def holder_node(client):
    return f"{LOCK_NODE}/{min(client.get_children(LOCK_NODE), key=lambda name: name[-10:])}"


def duplicate_holder_node(client):
    _, *fields = json.loads(client.get(holder_node(client))[0])
    client.create(f"{LOCK_NODE}/x1-twin-", json.dumps(["twin", *fields]).encode(), sequence=True)


def replace_holder_node(client):
    duplicate_holder_node(client)
    client.delete(holder_node(client))


rows(
    LOCKS,
    "zookeeper",
    change=(on_nodes(replace_holder_node), VIOLATED),
    delete=(on_nodes(lambda client: client.delete(holder_node(client))), LOST),
    duplicate=(on_nodes(duplicate_holder_node), VIOLATED),
)


# Queues: the total of acks changes, or one message disappears or gets a twin.

IN_TARGET = "queue_id = (SELECT id FROM concord_queue WHERE name = 'target')"
NEWEST = f"{IN_TARGET} AND seq = (SELECT max(seq) FROM concord_queue_message WHERE {IN_TARGET})"
TWIN = "message = 'twin', seq = seq + 1000000, sort = sort + 1000000"
rows(
    QUEUES,
    "postgresql sqlite",
    change=(sql(f"UPDATE concord_queue_tally SET acked = acked + 3 WHERE {IN_TARGET}"), VIOLATED),
    delete=(sql(f"DELETE FROM concord_queue_message WHERE {NEWEST}"), VIOLATED),
    duplicate=(duplicate_rows("concord_queue_message", NEWEST, TWIN), VIOLATED),
)
READY = """
    local id, score = unpack(redis.call('ZRANGE', key, -1, -1, 'WITHSCORES'))
    local messages = string.gsub(key, ':ready:', ':messages:')"""
REMOVE_MESSAGE = f"{READY} redis.call('ZREM', key, id) redis.call('HDEL', messages, id)"
COPY_MESSAGE = f"""{READY} redis.call('ZADD', key, score, 'twin')
    redis.call('HSET', messages, 'twin', redis.call('HGET', messages, id))"""
rows(
    QUEUES,
    "redis",
    change=(lua("*:config:target", "redis.call('HINCRBY', key, 'acked', 3)"), VIOLATED),
    delete=(lua("*:ready:target", REMOVE_MESSAGE), VIOLATED),
    duplicate=(lua("*:ready:target", COPY_MESSAGE), VIOLATED),
)
rows(QUEUES, "rabbitmq", delete=(methodcaller("remove", 600), LOST))
#: RabbitMQ reports only a queue's length, and any program may publish. The manual lists both.
UNDETECTED = {(QUEUES, "rabbitmq", "change"), (QUEUES, "rabbitmq", "duplicate")}


# Write-back caches: the journal in Redis, and the record in the database of what was flushed.

LAST_ENTRY = "local entry = redis.call('XREVRANGE', key, '+', '-', 'COUNT', 1)[1]"
REMOVE_ENTRY = f"{LAST_ENTRY} if entry then redis.call('XDEL', key, entry[1]) end"
COPY_ENTRY = f"""{LAST_ENTRY}
    if entry then redis.call('XADD', key, entry[1]:sub(1, -2) .. '1', unpack(entry[2])) end"""
rows(
    CACHES,
    "redis",
    change=(lua("*:written:*", "redis.call('INCR', key)"), VIOLATED),
    delete=(lua("*:journal:*", REMOVE_ENTRY), VIOLATED),
    duplicate=(lua("*:journal:*", COPY_ENTRY), VIOLATED),
    flush=(FLUSH, CACHE_LOST),
    roll_back=(ROLL_BACK, CACHE_LOST),
)
WATERMARKS = "concord_cache_watermark"
ONE_SHARD = f"shard = (SELECT min(shard) FROM {WATERMARKS} WHERE written > 0)"
rows(
    CACHES,
    "coordinator",
    change=(sql(f"UPDATE {WATERMARKS} SET written = written - 1 WHERE {ONE_SHARD}"), VIOLATED),
    delete=(sql(f"DELETE FROM {WATERMARKS} WHERE {ONE_SHARD}"), VIOLATED),
    # A database that has more changes than Redis counted looks like a Redis that went back.
    duplicate=(sql(f"UPDATE {WATERMARKS} SET written = written * 2 WHERE {ONE_SHARD}"), CACHE_LOST),
    flush=(sql(f"TRUNCATE {WATERMARKS}"), VIOLATED),
    roll_back=(ROLL_BACK, LOST),
)


# Transactions that have passed their first audit.


def prepare_again(database):
    ((branch,),) = database.sql("SELECT min(branch_gid) FROM concord_witness")
    database.sql(
        f"BEGIN; INSERT INTO orders_entry (cents) VALUES (1); PREPARE TRANSACTION '{branch}'"
    )


FIRST_WITNESS = "branch_gid = (SELECT min(branch_gid) FROM concord_witness)"
rows(
    ATOMICITY,
    "participant block_decider block_branch",
    change=(sql(f"UPDATE concord_witness SET kind = 'A' WHERE {FIRST_WITNESS}"), VIOLATED),
    delete=(sql(f"DELETE FROM concord_witness WHERE {FIRST_WITNESS}"), VIOLATED),
    duplicate=(prepare_again, VIOLATED),
    flush=(sql("DELETE FROM concord_witness; DELETE FROM orders_entry"), VIOLATED),
    roll_back=(ROLL_BACK, VIOLATED),
)
FIRST = "(SELECT min(gid) FROM concord_transaction)"
REVERSE_OUTCOME = f"""
    ALTER TABLE concord_transaction DISABLE TRIGGER concord_transaction_freeze;
    UPDATE concord_transaction SET outcome = 'aborted' WHERE gid = {FIRST}"""
DELETE_FIRST = f"""
    DELETE FROM concord_branch WHERE transaction_id = {FIRST};
    DELETE FROM concord_transaction WHERE gid = {FIRST}"""
rows(
    ATOMICITY,
    "coordinator",
    change=(sql(REVERSE_OUTCOME), VIOLATED),
    delete=(sql(DELETE_FIRST), LOST),
    duplicate=(
        duplicate_rows("concord_branch", f"transaction_id = {FIRST}", "id = -id, seq = seq + 2"),
        VIOLATED,
    ),
    flush=(sql("DELETE FROM concord_branch; DELETE FROM concord_transaction"), LOST),
    roll_back=(ROLL_BACK, LOST),
)


# The commits of blocks before their import. A duplicate is a commit that only one database has.

LAST_RECORD = "branch_gid = (SELECT max(branch_gid) FROM concord_commit)"
OTHER_GID = "branch_gid = regexp_replace(branch_gid, '[0-9a-f]{16}', repeat('0', 16))"
rows(
    ATOMICITY,
    "block_decider_unimported block_branch_unimported",
    change=(sql(f"UPDATE concord_commit SET outcome = 'aborted' WHERE {LAST_RECORD}"), VIOLATED),
    delete=(sql(f"DELETE FROM concord_commit WHERE {LAST_RECORD}"), VIOLATED),
    duplicate=(duplicate_rows("concord_commit", LAST_RECORD, OTHER_GID), VIOLATED),
    flush=(sql("DELETE FROM concord_commit; DELETE FROM orders_entry"), VIOLATED),
    roll_back=(ROLL_BACK, VIOLATED),
)
