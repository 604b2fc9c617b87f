"""Encodes the arguments of the queue Lua scripts, and decodes their replies."""

import json
from collections.abc import Iterator, Mapping, Sequence
from itertools import chain
from types import MappingProxyType
from typing import Any

from coordination.kernel import typed_values
from coordination.kernel.timestamps import from_us
from coordination.queues.core.types import (
    Declaration,
    MessageState,
    OutgoingMessage,
    PeekedMessage,
    QueueStats,
    QueueTotals,
    ReservedMessage,
    ScannedMessage,
    SettleAction,
    Settlement,
)
from coordination.queues.stores.message_encryption import decode_for_peek
from coordination.queues.stores.option_resolution import decode_declaration
from coordination.queues.stores.result_codes import decode_error, encode_error

_FIELDS = 10
_BLOCK_HEADS_INDEX = 3
_BLOCK_MESSAGES_MAX = 64
"""The maximum number of messages in a block: a group of messages stored as one Redis value."""
_BLOCK_SIZE_MAX = 256 * 1024
"""The maximum number of characters in a block (several messages stored as one Redis value). It is
limited because Redis copies the whole value.
"""
_TOTAL_FIELDS = ("acked", "dead", "expired", "purged", "moved_in", "moved_out", "redriven")


def is_plain(message: OutgoingMessage) -> bool:
    """Return whether a message has no options other than headers. Such messages can be stored
    together in one Redis value (a block).
    """
    return not (
        message.priority
        or message.delay_ms
        or message.due_us
        or message.expires_ms
        or message.group
        or message.dedup
    )


def encode_blocks(batch: Sequence[OutgoingMessage]) -> Iterator[Any]:
    """Encode messages as arguments for `publish.lua`, packing several into each value (a block).

    The messages must have no options other than headers.
    """
    yield "block"
    ids: list[str] = []
    lines: list[str] = []
    size = 0
    for each in batch:
        line = f"{each.id}\n{each.headers}\n{each.body}\n"
        if ids and (len(ids) == _BLOCK_MESSAGES_MAX or size + len(line) > _BLOCK_SIZE_MAX):
            yield from (len(ids), ",".join(ids), "".join(lines))
            ids, lines, size = [], [], 0
        ids.append(f'"{each.id}"')
        lines.append(line)
        size += len(line)
    yield from (len(ids), ",".join(ids), "".join(lines))


def encode_full(message: OutgoingMessage) -> tuple[Any, ...]:
    """Encode one message with all its options, as arguments in the 'full' format of
    `publish.lua`.
    """
    return (
        message.id,
        message.priority,
        message.delay_ms * 1000,
        message.due_us,
        message.expires_ms * 1000,
        message.group,
        "1" if message.dedup else "",
        f"{message.headers}\n{message.body}",
    )


def encode_settlements(batch: Sequence[Settlement], *, dead_letter: str) -> list[Any]:
    """Encode acks, nacks and releases of messages as arguments for `settle.lua`.

    A batch that consists only of acks gets a shorter format.
    """
    if not all(each.action is SettleAction.ACK for each in batch):
        args: list[Any] = ["full", dead_letter]
        for each in batch:
            error = encode_error(each.error)
            args += (*parse_receipt(each.receipt), each.action, each.delay_ms * 1000, error)
        return args
    first, _, rest = batch[0].receipt.partition(".")
    op = rest.partition(".")[0]
    prefix = f"{first}.{op}."
    if first == "1" and all(each.receipt.startswith(prefix) for each in batch):
        prefix_length = len(prefix)
        ids = ",".join([f'"{each.receipt[prefix_length:]}"' for each in batch])
        # Concord's ids contain no quote or comma. A forged id that does would be ambiguous here.
        if ids.count('"') == 2 * len(batch) and ids.count(",") == len(batch) - 1:
            return ["block", dead_letter, len(batch), op, ids]
    return [
        "acks",
        dead_letter,
        *chain.from_iterable([parse_receipt(each.receipt) for each in batch]),
    ]


def decode_reserved(reply: Sequence[Any], op: str) -> list[ReservedMessage]:
    """Decode the reply of `reserve.lua` into the reserved messages.

    The reply starts with two status values. The rest is either blocks (several messages packed into
    one value), or five values per message.
    """
    if len(reply) > _BLOCK_HEADS_INDEX and reply[2] == b"block":
        return list(_decode_blocks(reply[_BLOCK_HEADS_INDEX], reply[_BLOCK_HEADS_INDEX + 1 :], op))
    return [_decode_message(*reply[start : start + 5], op=op) for start in range(2, len(reply), 5)]


def _decode_blocks(heads: bytes, blocks: Sequence[bytes], op: str) -> Iterator[ReservedMessage]:
    prefix = f"1.{op}."
    for head, block in zip(heads.split(b"\n"), blocks, strict=True):
        at = int(head.split(b" ", 2)[1])
        lines = block.decode().split("\n")
        # Three lines per message. The final newline leaves an empty last item.
        for id_, headers, body in zip(lines[:-1:3], lines[1::3], lines[2::3], strict=True):
            yield ReservedMessage(id_, prefix + id_, 1, body, headers, at)


def _decode_message(
    id_: bytes, attempts: bytes, suspect: bytes, error: bytes, record: bytes, *, op: str
) -> ReservedMessage:
    _, at, priority, group, expires, _, source, dead_letter_error, headers, body = (
        record.decode().split("\n", _FIELDS - 1)
    )
    name, number = id_.decode(), int(attempts)
    return ReservedMessage(
        name,
        f"{number}.{op}.{name}",
        number,
        body,
        headers,
        int(at),
        int(priority),
        group,
        int(expires),
        suspect == b"1",
        source,
        decode_error(error.decode() or dead_letter_error),
    )


def parse_receipt(receipt: str) -> tuple[str, str]:
    """Split a receipt into the message id and a text that identifies the delivery.

    That text is "<attempt number>", a newline and "<op id>". The receipt is valid if the message's
    entry in the Redis hash of reserved messages (`taken`) starts with that text.
    """
    attempts, _, rest = receipt.partition(".")
    op, _, id_ = rest.partition(".")
    return id_, f"{attempts}\n{op}"


def decode_peeked(reply: Sequence[bytes], state: MessageState) -> Iterator[PeekedMessage]:
    """Decode the reply of `peek.lua`, which has four values per message."""
    for start in range(0, len(reply), 4):
        id_, score, attempt_entry, record = reply[start : start + 4]
        if not record:
            continue
        _, at, priority, group, expires, _, source, dead_letter_error, headers, body = (
            record.decode().split("\n", _FIELDS - 1)
        )
        attempts, _, _, error = (attempt_entry.decode() or "0\n\n0\n").split("\n", 3)
        yield PeekedMessage(
            id=id_.decode(),
            state=state,
            body=decode_for_peek(body),
            headers=typed_values.unwrap(json.loads(headers)),
            attempts=int(attempts),
            priority=int(priority),
            group=group or None,
            published_at=from_us(int(at)),
            at=None if state is MessageState.READY else from_us(int(float(score))),
            expires_at=from_us(int(expires)) if expires != "0" else None,
            source=source or None,
            error=decode_error(error or dead_letter_error) or None,
        )


def decode_read(reply: Sequence[bytes]) -> Iterator[PeekedMessage]:
    """Decode the reply of `read.lua`, which has five values per message."""
    for at in range(0, len(reply), 5):
        yield from decode_peeked(reply[at + 1 : at + 5], MessageState(reply[at].decode()))


def decode_scanned(page: bytes) -> Iterator[ScannedMessage]:
    """Decode a page of `scan.lua`, which has six lines per message."""
    lines = iter(page.decode().split("\n"))
    for seq, id_, lease, at, source, error in zip(*[lines] * 6, strict=False):
        yield ScannedMessage(int(seq), id_, bool(lease), int(at), source, decode_error(error))


def decode_stats(reply: Sequence[Any], queue: Declaration, *, store: str) -> QueueStats:
    """Decode the reply of `stats.lua`."""
    now, held, ready, delayed, in_flight, grouped, dead, oldest, flat = reply
    config = {
        key.decode(): value.decode() for key, value in zip(flat[::2], flat[1::2], strict=True)
    }
    return QueueStats(
        name=queue.name,
        store=store,
        at=from_us(int(now)),
        ready=ready + grouped,
        delayed=delayed,
        in_flight=in_flight,
        dead=dead,
        grouped=grouped,
        oldest_age=max(0, int(now) - int(oldest)) / 1e6 if oldest else None,
        publishing_paused=config.get("pp") == "1",
        consuming_paused=config.get("pc") == "1",
        totals=decode_totals(config),
        declaration=decode_declaration(store, queue.name, config["d"]) if "d" in config else queue,
        # This also counts stored messages that are in none of the states.
        extra=MappingProxyType({"messages": held}),
    )


def decode_totals(config: Mapping[str, str]) -> QueueTotals:
    """Return a queue's cumulative message counts (published, acked and so on).

    `config` is the content of the queue's config hash in Redis, which holds those counts.
    """
    counted = {field: int(config.get(field, 0)) for field in _TOTAL_FIELDS}
    # Every message that entered the queue used one sequence number.
    published = int(config.get("s", 0)) - counted["moved_in"] - counted["redriven"]
    return QueueTotals(
        published=published,
        delivered=int(config.get("delivered", 0)),
        lapsed=int(config.get("lapsed", 0)),
        **counted,
    )
