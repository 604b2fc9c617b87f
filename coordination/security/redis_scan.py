"""Resumable scans of the values in Redis or Redis Cluster, for `concord reencrypt`."""

import zlib
from collections.abc import Callable, Sequence
from functools import partial

from coordination import conf
from coordination.connections.redis.server_info import server_info
from coordination.connections.redis.store import RedisStore
from coordination.kernel.settings.values import REDIS
from coordination.security.reencryption import ScannedBatch, ValueLocation
from coordination.security.value_visits import visit_json_text

SCAN_COUNT = 500
_REPLACE_FIELD = """
if redis.call('HGET', KEYS[1], ARGV[3]) == ARGV[1] then
    redis.call('HSET', KEYS[1], ARGV[3], ARGV[2])
end
return redis.call('HGET', KEYS[1], ARGV[3])
"""


def scan_keys(
    store: RedisStore, pattern: bytes, cursor: str | None, *, prefixes: Sequence[str]
) -> tuple[list[bytes], str | None]:
    """Return one page of the keys that match, and the cursor of the next page or None.

    `prefixes` holds a key prefix for each hash slot that can have matches. A SCAN cursor is only
    valid on the server process that issued it, so the scan starts again after a restart, a
    failover or the move of a slot.
    """
    addresses = [store.location_of(prefix).rpartition("@")[2] for prefix in prefixes]
    servers = list(dict(zip(addresses, prefixes, strict=True)).values())
    runs = [server_info(store, at=prefix).get("run_id") for prefix in servers]
    layout = zlib.crc32(repr((addresses, runs)).encode())
    earlier_layout, server, position = map(int, (cursor or "0:0:0").split(":"))
    if earlier_layout != layout:
        server = position = 0
    following, keys = store.call_at_key(
        servers[server], "SCAN", position, "MATCH", pattern, "COUNT", SCAN_COUNT
    )
    if following == b"0":
        server += 1
    keys = store.unprefixed(keys)
    return keys, f"{layout}:{server}:{int(following)}" if server < len(servers) else None


def hash_locations(
    label: str,
    prefixes: Sequence[str],
    context_of: Callable[[str], str],
    store_of: Callable[[str], RedisStore],
) -> list[ValueLocation]:
    """Return one `ValueLocation` per Redis store, for `concord reencrypt` to scan.

    Each covers the hashes named "<prefix>value:<name>", and rewrites only the JSON in their field
    "value". `context_of` returns the encryption context of a name, and `store_of` the client of a
    store alias.
    """
    aliases = {
        (store.location, store.prefix): store.alias
        for store in reversed(list(conf.current().stores.values()))
        if store.backend == REDIS or "." in store.backend
    }
    return [
        ValueLocation(
            name=f"{label} in store {alias}",
            scan=partial(_scan_hashes, store_of(alias), prefixes, context_of),
        )
        for alias in sorted(aliases.values())
    ]


def _scan_hashes(
    store: RedisStore,
    prefixes: Sequence[str],
    context_of: Callable[[str], str],
    cursor: str | None,
    rewrite: bool,
) -> ScannedBatch:
    # The prefixes differ only in a shard number, which ends their hash tag.
    pattern = f"{prefixes[0].rstrip('0123456789}:')}*}}:value:*".encode()
    keys, cursor = scan_keys(store, pattern, cursor, prefixes=prefixes)
    batch = ScannedBatch(cursor=cursor)
    for key in keys:
        kind, _, name = key.decode().partition("}:")[2].partition(":")
        if kind == "value" and (stored := store.call("HGET", key, "value")) is not None:
            replace = partial(replace_field, store, key, "value", stored) if rewrite else None
            visit_json_text(batch, stored.decode(errors="replace"), context_of(name), replace)
    return batch


def replace_field(store: RedisStore, key: bytes, field: str, old: bytes, new: str) -> str | None:
    """Set a hash field if it still holds `old`, and return what it holds now."""
    current = store.script(_REPLACE_FIELD)((key,), (old, new, field))
    return None if current is None else str(current.decode())
