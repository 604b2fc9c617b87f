"""Implements `tx.publish()` as the built-in transaction participant `concord.queue.publish`.

On PostgreSQL, the messages are inserted in a prepared database transaction, which commits or rolls
back with the distributed transaction. On other stores, the prepare phase reserves queue capacity (a
"hold"), so that neither `max_length` nor a pause can block the commit. Commit then publishes the
messages, and abort releases the capacity. A PostgreSQL server that cannot prepare uses holds too;
see `capacity_holds.with_holds`.
"""

import hashlib
from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Any

from coordination import conf, queues, registry
from coordination.connections.django_db.database import ConnectionLost
from coordination.exceptions import (
    InvalidArgument,
    NotSupportedByStore,
    QueueFull,
    QueuePaused,
    StoreUnavailable,
)
from coordination.failpoints import hit
from coordination.kernel.reprs import short_repr
from coordination.kernel.settings.values import DATABASE
from coordination.kernel.suggestions import unknown_message
from coordination.queues.client.message import build_message, encode_message
from coordination.queues.client.tracing import with_trace_context
from coordination.queues.core import declarations as queue_declarations
from coordination.queues.core.types import BATCH_MAX, RESULT_TTL_MS, Declaration, OutgoingMessage
from coordination.queues.outbox.carried_options import declare_carried
from coordination.queues.stores import defaults, publishing
from coordination.queues.stores.backends import hold_durability, queue_holds, queue_store
from coordination.queues.stores.message_encryption import encrypt_batch
from coordination.transactions.core.types import Mode
from coordination.transactions.participants.capacity_holds import (
    register_held,
    remaining_ms,
    require_applied,
    require_cancelled,
    require_held,
    staged_mode,
)
from coordination.transactions.participants.context import Context
from coordination.transactions.participants.registry import Participant, ParticipantRoute, register

NAME = "concord.queue.publish"
OPTIONS = ("queue", "messages", "using", "declared")


def route(args: Mapping[str, Any]) -> ParticipantRoute:
    """Validate a `tx.publish()` call, and return the database and mode for its transaction branch.

    The mode is XA (a prepared database transaction) on PostgreSQL, and TCC (try, confirm, cancel)
    on other stores. In `args`, `messages` is a list of dicts with `body` and the options of
    `publish`, and `declared` holds the options of `queue()`. Does no I/O.

    Raises InvalidName, InvalidArgument or NotSupportedByStore.
    """
    for option in args:
        if option not in OPTIONS:
            raise InvalidArgument(unknown_message("option", option, OPTIONS), name=NAME)
    raw = args.get("messages")
    if "queue" not in args or not isinstance(raw, list) or not raw:
        raise InvalidArgument(
            f"Participant {NAME!r} requires a queue and a non-empty list of messages.", name=NAME
        )
    if len(raw) > BATCH_MAX:
        raise InvalidArgument(
            f"A transaction can publish at most {BATCH_MAX} messages to one queue, not {len(raw)}."
        )
    target = queues.queue(args["queue"], using=args.get("using"), **args.get("declared", {}))
    alias = target.store.alias
    return ParticipantRoute(
        using=registry.settings_of(alias).using
        if registry.settings_of(alias).backend == DATABASE
        else conf.current().transactions.using,
        mode=staged_mode(alias),
        subject=f"{target.name}@{alias}",
        args={
            "queue": target.name,
            "store": alias,
            "declared": dict(target.given),
            "messages": [_encode(each, target) for each in raw],
        },
    )


def message_id(gid: str, *, queue: str, store: str, number: int) -> str:
    """Return the id of a transaction's `number`th message (from 0), which is stable across
    retries.
    """
    identity = f"{gid} {store} {queue} {number}"
    return hashlib.blake2b(identity.encode(), digest_size=12).hexdigest()


def reserve(
    ctx: Context, queue: str, store: str, declared: dict[str, Any], messages: list[dict[str, Any]]
) -> None:
    """Run the prepare phase of `tx.publish()`. On PostgreSQL, publish inside the branch's database
    transaction; on other stores, reserve queue capacity. Vote no if the queue rejects the messages.
    """
    if staged_mode(store) is not Mode.XA:
        hold(ctx, queue, store, declared, messages)
        return
    batch = _decode_batch(ctx, queue, store, messages)
    try:
        _publish_in_branch(ctx, store, _declaration(store, queue, declared), batch)
    except (QueueFull, QueuePaused, InvalidArgument) as error:
        ctx.vote_no(str(error))


def hold(
    ctx: Context, queue: str, store: str, declared: dict[str, Any], messages: list[dict[str, Any]]
) -> None:
    """Reserve queue capacity for the messages, or vote no if the queue rejects them."""
    batch = _decode_batch(ctx, queue, store, messages)
    try:
        if (durability := hold_durability(store)) is not None:
            durability.verify()
        declaration = _declaration(store, queue, declared)
        state = queue_holds(store).hold(
            declaration, batch, branch=ctx.branch, remaining_ms=lambda: remaining_ms(ctx)
        )
    except (QueueFull, QueuePaused, InvalidArgument, NotSupportedByStore) as error:
        ctx.vote_no(str(error))
    hit("effect.held")
    require_held(ctx, state)


def confirm(
    ctx: Context, queue: str, store: str, declared: dict[str, Any], messages: list[dict[str, Any]]
) -> None:
    """After the transaction commits, publish the messages that `reserve` reserved capacity for."""
    batch = _decode_batch(ctx, queue, store, messages)
    stored = encrypt_batch(with_trace_context(batch), queue)
    state = queue_holds(store).apply(_declaration(store, queue), stored, branch=ctx.branch)
    hit("effect.applied")
    require_applied(state, what=f"queue {queue!r} on {store!r}")
    publishing.record(publishing.Publication(store, queue, batch))


def cancel(
    ctx: Context, queue: str, store: str, declared: dict[str, Any], messages: list[dict[str, Any]]
) -> None:
    """After the transaction aborts, release the queue capacity that `reserve` reserved."""
    batch = _decode_batch(ctx, queue, store, messages)
    # Do not fetch the declaration: a conflict with it may be the reason that the branch voted no.
    state = queue_holds(store).cancel(
        _initial_declaration(queue, declared), batch, branch=ctx.branch
    )
    hit("effect.cancelled")
    require_cancelled(state, what=f"queue {queue!r} on {store!r}")


def on_finished(
    ctx: Context, queue: str, store: str, declared: dict[str, Any], messages: list[dict[str, Any]]
) -> None:
    """Let the store discard its record of the queue capacity that this transaction branch reserved.

    The record is no longer needed, because the branch's outcome is now saved in the database.
    """
    queue_holds(store).forget(_initial_declaration(queue, declared), branch=ctx.branch)


def on_committed(
    queue: str, store: str, declared: dict[str, Any], messages: list[dict[str, Any]]
) -> None:
    """Wake the consumers of a PostgreSQL queue after the branch that published to it has committed.

    The branch could not notify them itself, because a prepared transaction cannot send NOTIFY.
    """
    from coordination.queues.stores.postgresql.store import PostgreSQLQueues

    target = queue_store(store)
    assert isinstance(target, PostgreSQLQueues)
    target.wake({queue: len(messages)})


def _encode(raw: object, target: queues.Queue) -> dict[str, Any]:
    """Validate a message and return its `OutgoingMessage` fields, without the default values."""
    if not isinstance(raw, Mapping) or "body" not in raw:
        raise InvalidArgument(
            f'Each message must be a dict with a "body" key, not {short_repr(raw)}.'
        )
    given = {key: raw[key] for key in raw if key != "body"}
    if isinstance(given.get("eta"), str):
        given["eta"] = _parse_eta(given["eta"])
    capabilities, alias = target.store.capabilities, target.store.alias
    parsed = build_message(raw["body"], given)
    fields = encode_message(
        parsed, "", queue=target.name, store=alias, capabilities=capabilities
    )._asdict()
    default_fields = OutgoingMessage(id="", body="", headers="{}")._asdict()
    return {key: value for key, value in fields.items() if value != default_fields[key]}


def _parse_eta(eta: str) -> datetime:
    try:
        return datetime.fromisoformat(eta)
    except ValueError:
        raise InvalidArgument(
            f"eta must be a time in ISO 8601 format, not {short_repr(eta)}."
        ) from None


def _decode_batch(
    ctx: Context, name: str, store: str, messages: Sequence[Mapping[str, Any]]
) -> list[OutgoingMessage]:
    default_fields = {"headers": "{}"}
    return [
        OutgoingMessage(
            id=message_id(ctx.gid, queue=name, store=store, number=number),
            **{**default_fields, **each},
        )
        for number, each in enumerate(messages)
    ]


def _declaration(store: str, name: str, given: Mapping[str, Any] | None = None) -> Declaration:
    return declare_carried(queue_store(store), name, given or {})


def _initial_declaration(name: str, given: Mapping[str, Any]) -> Declaration:
    """Return the options that the queue would be created with: `given` plus the defaults."""
    return queue_declarations.initial(name, given, defaults=defaults.default_fields())


def _publish_in_branch(
    ctx: Context, store: str, declaration: Declaration, batch: Sequence[OutgoingMessage]
) -> None:
    """Publish the messages inside the PostgreSQL transaction of a transaction branch.

    A retry cannot publish twice, because the same database transaction inserts the branch's witness
    row: a unique row that shows that the branch has committed.
    """
    try:
        publishing.publish(
            queue_store(store),
            declaration,
            encrypt_batch(with_trace_context(batch), declaration.name),
            op=batch[0].id,
            result_ttl_ms=RESULT_TTL_MS,
            retry=False,
        )
    except StoreUnavailable as error:
        if isinstance(error.__cause__, ConnectionLost):
            raise
        ctx.vote_no(f"{type(error).__name__}: {error}")


register(
    Participant(
        name=NAME,
        using="",
        mode=Mode.TCC,
        body=reserve,
        confirm=confirm,
        cancel=cancel,
        route=route,
        external_store=True,
        on_finished=on_finished,
        on_committed=on_committed,
    )
)
register_held(NAME, hold=hold, confirm=confirm, cancel=cancel)
