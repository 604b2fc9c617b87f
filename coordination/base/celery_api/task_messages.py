"""Signs and encrypts the calls of Concord's Celery tasks, and reads such calls.

A call is the JSON object {"args": [...], "kwargs": {...}, "request": {...}}. `request` holds the
fields of Celery's protocol that decide when the call runs and where the response goes. It is null
in a call that travels inside another message, because Celery sets those fields later.

A message carries its call in one of three places:

    kwargs["signed"]            a signed envelope whose arguments are the call, possibly encrypted
    kwargs["encrypted"]         the encrypted call, until it is published and so signed
    headers["concord_signed"]   a signed envelope beside the plain arguments, from release 0.9
"""

import secrets
import socket
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Final

from celery.utils.time import maybe_make_aware

from coordination import conf
from coordination.base.celery_api import relays, signing_keys
from coordination.connections.celery import json as celery_json
from coordination.exceptions import BadSignature, InvalidArgument
from coordination.kernel import signed_envelopes
from coordination.kernel.signed_envelopes import Envelope
from coordination.runtime import clock
from coordination.security import encryption

SIGNED: Final = "signed"
ENCRYPTED: Final = "encrypted"
SIGNED_HEADER: Final = "concord_signed"


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskCall:
    """The arguments of one call of a task."""

    args: Sequence[Any]
    kwargs: Mapping[str, Any]
    request: Mapping[str, Any] | None = None
    was_encrypted: bool = False


def is_protected(kwargs: Mapping[str, Any]) -> bool:
    """Return whether the keyword arguments hold a signed or encrypted call."""
    return SIGNED in kwargs or ENCRYPTED in kwargs


def sign(task: str, message: relays.Fields, *, queue: object) -> dict[str, Any]:
    """Return the `args` and `kwargs` that carry a message's call in a signed envelope.

    The task id, the reply address, the time window and the callbacks are signed too. A message that
    is signed already, for example for a peer, stays as it is.
    """
    if SIGNED in message["kwargs"] or "sealed" in message["kwargs"]:
        return {}
    call = decrypt_arguments(task, message["args"], message["kwargs"])
    eta_ms = _time_ms(message.get("eta"))
    request = {
        "id": message["id"],
        "origin": socket.gethostname(),
        "reply_to": message.get("reply_to"),
        "eta_ms": eta_ms,
        "expires_ms": _time_ms(message.get("expires")),
        **{name: message.get(name) for name in relays.FOLLOW_UPS},
    }
    settings = conf.current()
    node, _, role = str(getattr(queue, "name", queue)).rpartition(".")
    # These two times bind only a project that lists this one as a caller.
    issued_ms = max(clock.time_ms(), eta_ms or 0)
    expires_ms = issued_ms + min(settings.envelope_ttl_ms, settings.op_id_ttl_ms)
    envelope = Envelope(
        task=task,
        sender=settings.node,
        receiver=node if node and role in ("call", "prepare", "finish") else settings.node,
        nonce=secrets.token_hex(12),
        issued_ms=issued_ms,
        expires_ms=expires_ms,
        arguments=_encode(task, call, request, encrypt=call.was_encrypted),
    )
    signed = signed_envelopes.seal(envelope, signing_keys.required_keys())
    return {"args": (), "kwargs": {SIGNED: signed}}


def encrypt_arguments(task: str, call: TaskCall) -> TaskCall:
    """Pack a call's arguments into one encrypted keyword argument, if ENCRYPTION is set."""
    if encryption.current_key_id() is None or SIGNED in call.kwargs:
        return call
    return TaskCall(args=(), kwargs={ENCRYPTED: _encode(task, call, None, encrypt=True)})


def decrypt_arguments(task: str, args: Sequence[Any], kwargs: Mapping[str, Any]) -> TaskCall:
    """Reverse `encrypt_arguments`, and include the arguments that were added afterwards.

    A signed call is not unpacked, because the project would then sign it as its own.
    """
    if SIGNED in kwargs:
        return TaskCall(args=args, kwargs=kwargs)
    return read_unverified(task, args, kwargs)


def read_unverified(task: str, args: Sequence[Any], kwargs: Mapping[str, Any]) -> TaskCall:
    """Return a task's real arguments, decrypted if necessary, without verifying the sender.

    Signing or encrypting a call packs its arguments into one entry of `kwargs`. They are unpacked
    and merged with any other arguments, as Celery merges partial arguments.
    """
    others = dict(kwargs)
    if SIGNED in kwargs:
        signed_envelopes.sender_of(message := others.pop(SIGNED))
        inner = decode(task, signed_envelopes.read_unverified(message).arguments)
    elif ENCRYPTED in kwargs:
        inner = decode(task, others.pop(ENCRYPTED))
    else:
        return TaskCall(args=args, kwargs=kwargs)
    return TaskCall(
        args=(*args, *inner.args),
        kwargs={**inner.kwargs, **others},
        was_encrypted=inner.was_encrypted,
    )


def decode(task: str, content: object) -> TaskCall:
    """Decrypt and validate a call. Raises DecryptionFailed, or BadSignature if it is malformed."""
    plain = encryption.decrypt_json(content, f"task:{task}")
    try:
        fields = celery_json.from_plain(plain)
    except Exception:  # noqa: BLE001 - each of Celery's types has its own decoder
        fields = None
    match fields:
        case {"args": list(args), "kwargs": dict(kwargs), "request": dict() | None as request}:
            return TaskCall(
                args=args, kwargs=kwargs, request=request, was_encrypted=plain is not content
            )
    raise BadSignature(
        "a signed or encrypted call must be a JSON object with the keys 'args' (a list), 'kwargs' "
        "(an object) and 'request' (an object or null)."
    )


def _encode(task: str, call: TaskCall, request: object, *, encrypt: bool) -> Any:
    try:
        plain = celery_json.to_plain({"args": call.args, "kwargs": call.kwargs, "request": request})
    except (TypeError, ValueError) as error:
        raise InvalidArgument(f"The arguments of {task} must be JSON values: {error}.") from None
    return encryption.encrypt_json(plain, f"task:{task}") if encrypt else plain


def _time_ms(text: str | None) -> int | None:
    """Convert a time in a Celery message to milliseconds since 1970."""
    if not text:
        return None
    return int(clock.to_real(maybe_make_aware(datetime.fromisoformat(text))).timestamp() * 1000)
