"""Re-encrypts the messages of a Redis store. `lua/prelude.lua` documents the keys."""

import json
from typing import Final

from coordination.connections.redis.hash_scan import field_pairs
from coordination.connections.redis.store import RedisStore
from coordination.queues.stores.message_reencryption import MessageRewrite
from coordination.queues.stores.redis.keys import key_of
from coordination.queues.stores.redis.scripts import LUA
from coordination.queues.stores.redis.store import RedisQueues
from coordination.security.reencryption import ScannedBatch

_PAGE_SIZES: Final = {"blocks": 10, "taken": 100, "messages": 100}
"""The hashes that hold messages and errors, in scan order: a split block moves to `messages`."""


class RedisMessageScanner:
    """Scans the messages of every queue in a Redis store, for `concord reencrypt`.

    Each queue is scanned before its dead-letter queue, so a message that is dead-lettered meanwhile
    is not missed. A message that is moved or redriven during the scan can be missed, so such
    messages are reported as uninspected.
    """

    def __init__(self, queues: RedisQueues, store: RedisStore) -> None:
        self._queues, self._store = queues, store
        self._replace_ending = store.script(LUA.source("replace_ending"))

    def scan(self, cursor: str | None, rewrite: bool) -> ScannedBatch:
        """Count the next page of messages by encryption key. With `rewrite`, re-encrypt them."""
        if cursor is None:
            moved, pending, hash_number, position = self._count_moved(), self._in_order(), 0, "0"
        else:
            moved, pending, hash_number, position = json.loads(cursor)
        batch = ScannedBatch()
        if not pending:
            batch.uninspected = max(0, self._count_moved() - moved)
            return batch
        kind = list(_PAGE_SIZES)[hash_number]
        position = self._visit(batch, pending[0], kind, position, rewrite=rewrite)
        if position == "0":
            hash_number = (hash_number + 1) % len(_PAGE_SIZES)
            pending = pending if hash_number else pending[1:]
        batch.cursor = json.dumps([moved, pending, hash_number, position])
        return batch

    def _visit(
        self, batch: ScannedBatch, queue: str, kind: str, position: str, *, rewrite: bool
    ) -> str:
        key = key_of(queue, kind)
        next_position, flat = self._store.call("HSCAN", key, position, "COUNT", _PAGE_SIZES[kind])
        for field, value in field_pairs(flat):
            old = value.decode()
            lines = old.split("\n")
            change = MessageRewrite(batch, queue, source=lines[6] if kind == "messages" else "")
            if kind == "blocks":
                for at in range(0, len(lines) - 1, 3):
                    lines[at + 1 : at + 3] = change.message(*lines[at : at + 3])
            elif kind == "messages":
                lines[7:] = change.error(lines[7]), *change.message(field.decode(), *lines[8:])
            else:
                # Compare only the error, because every delivery changes the lines before it.
                old, lines = f"\n{lines[3]}", ["", change.error(lines[3])]
            is_due = rewrite and change.has_changes
            args = (field, old, "\n".join(lines))
            change.count(is_saved=is_due and self._replace_ending([key], args) == 1)
        return str(next_position.decode())

    def _in_order(self) -> list[str]:
        texts = self._config_field("d")
        dead_letter = {
            name: json.loads(text)["dead_letter"] for name, text in texts.items() if text
        }

        def chain_length(name: str | None) -> int:
            chain = set()
            while name is not None and name not in chain:
                chain.add(name)
                name = dead_letter.get(name)
            return len(chain)

        return sorted(texts, key=chain_length, reverse=True)

    def _count_moved(self) -> int:
        return sum(int(each or 0) for each in self._config_field("moved_out").values())

    def _config_field(self, field: str) -> dict[str, bytes | None]:
        names = self._queues.names()
        return {name: self._store.call("HGET", key_of(name, "config"), field) for name in names}
