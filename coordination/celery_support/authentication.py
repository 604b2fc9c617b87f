"""Verifies the signature of a message in the worker, before one of Concord's tasks runs."""

import logging
from collections.abc import Mapping, Sequence
from typing import Any, Final

from coordination import conf
from coordination.celery_support import task_messages
from coordination.celery_support.task_messages import SIGNED, SIGNED_HEADER, TaskCall
from coordination.exceptions import BadSignature
from coordination.kernel.reprs import short_repr
from coordination.kernel.settings.values import SigningSettings
from coordination.kernel.signed_envelopes import Envelope, sender_of, unseal
from coordination.runtime import clock

logger = logging.getLogger(__name__)

_FOLLOW_UPS: Final = ("callbacks", "errbacks", "chain", "chord")
"""The fields of a Celery request that make the worker send further tasks."""


def authenticate(
    task: Any, args: Sequence[Any], kwargs: Mapping[str, Any], *, own_keys_only: bool = False
) -> tuple[TaskCall, Envelope | None]:
    """Verify and decrypt the running task's message.

    Return the task's arguments and the signed envelope, which identifies the sender.

    The envelope is None if signing is off, or if the call is unsigned and the settings accept that.
    Raises BadSignature or DecryptionFailed.
    """
    if (signing := conf.current().signing) is None:
        return task_messages.read_unverified(task.name, args, kwargs), None
    if (message := _signed_message(task.request, args, kwargs)) is None:
        _check_unsigned(task, signing, has_extra_arguments=SIGNED in kwargs)
        return task_messages.read_unverified(task.name, args, kwargs), None
    envelope = _verify(task.name, message, signing, own_keys_only=own_keys_only)
    call = task_messages.decode(task.name, envelope.arguments)
    if call.request is not None:
        _restore_request(task.request, call.request)
    return call, envelope


def drop_follow_ups(request: Any) -> None:
    """Keep the worker from sending the callbacks, chain and chord that a message names."""
    request.update(dict.fromkeys(_FOLLOW_UPS))


def _signed_message(request: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> object:
    if SIGNED in kwargs:
        return None if args or len(kwargs) > 1 else kwargs[SIGNED]
    return request.headers.get(SIGNED_HEADER) if isinstance(request.headers, dict) else None


def _check_unsigned(task: Any, signing: SigningSettings, *, has_extra_arguments: bool) -> None:
    problem = (
        "has arguments outside its signature, such as the previous result of a chain; use si()"
        if has_extra_arguments
        else "is not signed; sign it with a key from COORDINATION['SIGNING']"
    )
    if not signing.accepts_unsigned:
        raise BadSignature(f"the message {problem}.")
    origin = short_repr(task.request.origin, 80)
    logger.warning("Accepted a message for %s from %s that %s.", task.name, origin, problem)


def _verify(task: str, message: Any, signing: SigningSettings, *, own_keys_only: bool) -> Envelope:
    settings = conf.current()
    sender = sender_of(message)
    # Nodes that share the coordinator's database also share its keys, whatever their names.
    caller = None if own_keys_only else signing.callers.get(sender)
    keys = signing.keys if caller is None else caller.keys
    envelope = unseal(message, keys, task=task, receiver=settings.node, now_ms=clock.time_ms())
    if (valid_ms := envelope.expires_ms - envelope.issued_ms) > settings.op_id_ttl_ms:
        raise BadSignature(
            f"a message from {sender!r} is valid for {valid_ms / 1000:.0f} s, which is longer than "
            f"OP_ID_TTL ({settings.op_id_ttl_ms / 1000:g} s). Sign it with an earlier expiry."
        )
    return envelope


def _restore_request(request: Any, signed: Mapping[str, Any]) -> None:
    """Overwrite a Celery request's reply address, origin and follow-up tasks with signed values.

    Celery fills `request` from unsigned parts of the message, which could have been tampered with.
    `signed` holds the sender's signed copy of those fields. Raises BadSignature if the task ids in
    the two differ.
    """
    if signed.get("id") != request.id:
        raise BadSignature(
            f"the message has the task id {short_repr(request.id, 60)}, but was signed for "
            f"{short_repr(signed.get('id'), 60)}."
        )
    fields = {field: signed.get(field) for field in (*_FOLLOW_UPS, "reply_to", "origin")}
    request.update(fields, correlation_id=request.id)
