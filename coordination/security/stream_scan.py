"""Re-encrypts the entries of a Redis stream, for `concord reencrypt`.

Redis cannot change an entry. The stream is therefore copied page by page with the same ids, and the
copy replaces it atomically. Readers keep their positions, and writers never wait.
"""

import secrets
from collections.abc import Callable, Iterator
from typing import Any, Final

from coordination.connections.redis.store import RedisStore
from coordination.security.reencryption import ScannedBatch
from coordination.security.value_visits import ValueRewrite

PAGE_ENTRIES = 200
COPY_TTL_MS: Final = 60_000
"""How long the copy of an interrupted run remains."""
_APPEND: Final = """
for i = 2, #ARGV, 3 do redis.call('XADD', KEYS[1], ARGV[i], ARGV[i + 1], ARGV[i + 2]) end
redis.call('PEXPIRE', KEYS[1], ARGV[1])
"""
# KEYS: the stream and its copy. ARGV: the length of the copy, and the last copied id and value.
# If either key lost entries meanwhile, the swap would hide that loss or cause one.
_SWAP: Final = """
local rest = redis.call('XRANGE', KEYS[1], ARGV[2], '+')
if not rest[1] or rest[1][1] ~= ARGV[2] or rest[1][2][2] ~= ARGV[3]
    or redis.call('XLEN', KEYS[2]) ~= tonumber(ARGV[1]) then return 0 end
for i = 2, #rest do redis.call('XADD', KEYS[2], rest[i][1], unpack(rest[i][2])) end
redis.call('PERSIST', KEYS[2])
redis.call('RENAME', KEYS[2], KEYS[1])
return 1
"""

EntryConverter = Callable[[ValueRewrite, bytes], bytes]


def scan_stream(
    store: RedisStore, key: str, convert: EntryConverter, rewrite: bool
) -> ScannedBatch:
    """Count the values in a stream whose entries have one field. With `rewrite`, convert them."""
    found = ValueRewrite(ScannedBatch())
    for page in _pages(store, key):
        for _, fields in page or ():
            _converted(found, convert, fields[1])
    if rewrite and found.has_changes and (replaced := _replace(store, key, convert)):
        return replaced
    found.count(is_saved=False)
    return found.batch


def _replace(store: RedisStore, key: str, convert: EntryConverter) -> ScannedBatch | None:
    change, copy = ValueRewrite(ScannedBatch()), f"{key}:copy:{secrets.token_hex(8)}"
    length, last = 0, (b"0-0", b"")
    try:
        for page in _pages(store, key):
            if page is None:
                return None
            args: list[Any] = [COPY_TTL_MS]
            for id_, (field, value, *_) in page:
                args += (id_, field, _converted(change, convert, value))
                length, last = length + 1, (id_, value)
            store.script(_APPEND)([copy], args)
        change.count(is_saved=True)
        return change.batch if store.script(_SWAP)([key, copy], [length, *last]) else None
    finally:
        store.call("DEL", copy)


def _pages(store: RedisStore, key: str) -> Iterator[list[Any] | None]:
    """Yield the entries in pages, and None where entries were trimmed before they were read."""
    last = None
    while True:
        page = store.call("XRANGE", key, last[0] if last else "-", "+", "COUNT", PAGE_ENTRIES)
        if last and page[:1] != [last]:
            yield None
        yield [entry for entry in page if entry != last]
        if len(page) < PAGE_ENTRIES:
            return
        last = page[-1]


def _converted(change: ValueRewrite, convert: EntryConverter, value: bytes) -> bytes:
    try:
        return convert(change, value)
    except ValueError, LookupError, TypeError:  # not written by Concord
        change.batch.uninspected += 1
        return value
