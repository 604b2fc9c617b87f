"""Signs and encrypts the calls of Concord's Celery tasks, and reads such calls.

A call is the JSON object {"args": [...], "kwargs": {...}, "request": {...}}. `request` holds the
fields of Celery's protocol that decide where the response goes. It is null in a call that travels
inside another message, such as a later step of a chain, because Celery sets those fields later.

A message carries its call in one of three places:

    kwargs["signed"]            a signed envelope whose arguments are the call, possibly encrypted
    kwargs["encrypted"]         the encrypted call, if signing is off
    headers["concord_signed"]   a signed envelope beside the plain arguments, so that workers of
                                releases without signing still run the task
"""

import secrets
import socket
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Final

from celery import current_app, uuid
from celery.utils.functional import maybe_list
from celery.utils.time import maybe_make_aware

from coordination import conf
from coordination.connections import celery_json
from coordination.exceptions import BadSignature, InvalidArgument
from coordination.kernel import signed_envelopes
from coordination.kernel.signed_envelopes import Envelope
from coordination.runtime import clock
from coordination.security import encryption

SIGNED: Final = "signed"
ENCRYPTED: Final = "encrypted"
SIGNED_HEADER: Final = "concord_signed"
_HEADER_CHARS_MAX: Final = 32 * 1024
"""The largest envelope in a header. RabbitMQ needs all headers to fit into one frame."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskCall:
    """The arguments of one call of a task."""

    args: Sequence[Any]
    kwargs: Mapping[str, Any]
    request: Mapping[str, Any] | None = None
    was_encrypted: bool = False


def is_enabled() -> bool:
    """Return whether this process signs or encrypts the calls that it sends."""
    return conf.current().signing is not None or encryption.current_key_id() is not None


def is_protected(kwargs: Mapping[str, Any]) -> bool:
    """Return whether the keyword arguments hold a signed or encrypted call."""
    return SIGNED in kwargs or ENCRYPTED in kwargs


def protect_message(
    task: str, call: TaskCall, options: Mapping[str, Any], *, encrypt: bool
) -> dict[str, Any]:
    """Sign and encrypt a task call, as configured, and return the arguments for `apply_async`.

    The task id, the reply address and the callbacks in `options` are signed too.
    """
    options = {**options, "task_id": options.get("task_id") or uuid()}
    request = {
        "id": options["task_id"],
        "origin": socket.gethostname(),
        "reply_to": options.get("reply_to") or current_app.thread_oid,
        "callbacks": maybe_list(options.get("link")),
        "errbacks": maybe_list(options.get("link_error")),
        "chain": options.get("chain"),
        "chord": options.get("chord"),
    }
    content = _encode(task, call, request, encrypt=encrypt)
    is_clear = encryption.key_id_of(content) is None
    if (signing := conf.current().signing) is None:
        protected = {"args": (), "kwargs": {ENCRYPTED: content}}
        return options | ({"args": call.args, "kwargs": call.kwargs} if is_clear else protected)
    message = _sign(task, content, signing.keys, options)
    if signing.accepts_unsigned and is_clear and len(message["text"]) <= _HEADER_CHARS_MAX:
        headers = {**(options.get("headers") or {}), SIGNED_HEADER: message}
        return options | {"args": call.args, "kwargs": call.kwargs, "headers": headers}
    return options | {"args": (), "kwargs": {SIGNED: message}}


def protect_signature(task: str, call: TaskCall, options: Mapping[str, Any]) -> dict[str, Any]:
    """Sign and encrypt a call, as configured, and return it as the `kwargs` of a Celery signature.

    Another process may send that Celery signature later, for example as a step of a chain.
    """
    content = _encode(task, call, None, encrypt=True)
    if (signing := conf.current().signing) is None:
        return {ENCRYPTED: content}
    return {SIGNED: _sign(task, content, signing.keys, options)}


def read_own_signature(task: str, args: Sequence[Any], kwargs: Mapping[str, Any]) -> TaskCall:
    """Return the call that `protect_signature` packed into a Celery signature's `kwargs`.

    Arguments that were added to the Celery signature afterwards are included.

    Raises BadSignature if signing is on and the call is signed, but not with one of this project's
    keys.
    """
    if SIGNED in kwargs and (signing := conf.current().signing) is not None:
        signed_envelopes.sender_of(kwargs[SIGNED])
        claimed = signed_envelopes.read_unverified(kwargs[SIGNED])
        signed_envelopes.unseal(
            kwargs[SIGNED],
            signing.keys,
            task=task,
            receiver=claimed.receiver,
            now_ms=claimed.issued_ms,
        )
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


def _sign(
    task: str, content: Any, keys: signed_envelopes.Keys, options: Mapping[str, Any]
) -> dict[str, str]:
    settings, now_ms = conf.current(), clock.time_ms()
    # A delayed call is valid from the time at which it is due.
    due_ms = _time_ms(options.get("countdown") or options.get("eta"), now_ms)
    issued_ms = now_ms if current_app.conf.task_always_eager else max(now_ms, due_ms or 0)
    expires_ms = issued_ms + settings.envelope_ttl_ms
    queue = options.get("queue")
    node, _, role = str(getattr(queue, "name", queue)).rpartition(".")
    envelope = Envelope(
        task=task,
        sender=settings.node,
        receiver=node if node and role in ("call", "prepare", "finish") else settings.node,
        nonce=secrets.token_hex(12),
        issued_ms=issued_ms,
        expires_ms=min(expires_ms, _time_ms(options.get("expires"), now_ms) or expires_ms),
        arguments=content,
    )
    return signed_envelopes.seal(envelope, keys)


def _time_ms(option: float | str | datetime | None, now_ms: int) -> int | None:
    """Convert a Celery option that is seconds from now, or a time, to milliseconds since 1970."""
    if option is None:
        return None
    if isinstance(option, str | datetime):
        time = datetime.fromisoformat(option) if isinstance(option, str) else option
        return int(clock.to_real(maybe_make_aware(time)).timestamp() * 1000)
    return now_ms + int(option * 1000)
