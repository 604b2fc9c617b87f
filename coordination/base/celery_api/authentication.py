"""Verifies the signature of a message in the worker, before one of Concord's tasks runs."""

import logging
from collections.abc import Mapping, Sequence
from contextvars import ContextVar
from typing import Any, Final

from coordination import conf
from coordination.base.celery_api import relays, signing_keys, task_messages
from coordination.base.celery_api.task_messages import SIGNED, SIGNED_HEADER, TaskCall
from coordination.exceptions import BadSignature
from coordination.kernel.reprs import short_repr
from coordination.kernel.settings.values import TaskCaller
from coordination.kernel.signed_envelopes import SKEW_MS_MAX, Envelope, sender_of, unseal
from coordination.runtime import clock

logger = logging.getLogger(__name__)

is_applying: Final = ContextVar("concord_is_applying", default=False)
"""True inside a task's `apply()`. Any message can claim `is_eager` in a header."""

_HOW_TO_ALLOW: Final = (
    "List another service in COORDINATION['SIGNING']['CALLERS'], and make it sign. To run such "
    "calls meanwhile, as during an upgrade, add COORDINATION['SIGNING'] = {'UNSIGNED': 'log'}."
)


def authenticate(
    task: Any, args: Sequence[Any], kwargs: Mapping[str, Any], *, own_keys_only: bool = False
) -> tuple[TaskCall, Envelope | None]:
    """Verify and decrypt the running task's message.

    Return the task's arguments and the signed envelope, which identifies the sender.

    The envelope is None if the project has made the call in this process, or if the call is
    unsigned and the settings accept that. Raises BadSignature or DecryptionFailed.
    """
    message = _signed_message(task.request, args, kwargs)
    if message is None and SIGNED not in kwargs and _is_local(task.request):
        return task_messages.read_unverified(task.name, args, kwargs), None
    if problem := _why_unsigned(message, kwargs):
        _check_unsigned(task, problem)
        return task_messages.read_unverified(task.name, args, kwargs), None
    caller = None if own_keys_only else conf.current().signing.callers.get(sender_of(message))
    envelope = _verify_own(task, message) if caller is None else _verify(task, message, caller)
    call = task_messages.decode(task.name, envelope.arguments)
    if call.request is not None:
        _check_time_window(call.request)
        _restore_request(task.request, call.request)
    return call, envelope


def is_own(envelope: Envelope) -> bool:
    """Return whether the project itself has signed a verified envelope of a public task."""
    return envelope.sender not in conf.current().signing.callers


def claimed_sender(request: Any, kwargs: Mapping[str, Any]) -> str:
    """Return the node that a message names as its sender, or "". It is not verified."""
    message = _signed_message(request, (), kwargs)
    return str(message.get("from", "")) if isinstance(message, dict) else ""


def drop_follow_ups(request: Any) -> None:
    """Keep the worker from sending the callbacks, chain and chord that a message names."""
    request.update(dict.fromkeys(relays.FOLLOW_UPS))


def _is_local(request: Any) -> bool:
    is_in_process = request.called_directly or (request.is_eager and is_applying.get())
    return bool(is_in_process) and relays.may_sign()


def _signed_message(request: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
    if SIGNED in kwargs:
        return None if args or len(kwargs) > 1 else kwargs[SIGNED]
    return request.headers.get(SIGNED_HEADER) if isinstance(request.headers, dict) else None


def _why_unsigned(message: Any, kwargs: Mapping[str, Any]) -> str:
    """Return why a message counts as unsigned, or "" if its signature has to be verified."""
    if message is None and SIGNED in kwargs:
        return "has arguments outside its signature, such as a chain's previous result; use si()."
    if message is None:
        return f"is not signed. {_HOW_TO_ALLOW}"
    sender = sender_of(message)
    key = message["key"]
    # Every project that runs Concord signs in this way, without having been asked to.
    if key.startswith(signing_keys.DERIVED_PREFIX) and key not in signing_keys.own_keys():
        return (
            f"is signed by node {short_repr(sender, 70)} with an unknown SECRET_KEY. After a "
            "rotation, add that key to SECRET_KEY_FALLBACKS. Give nodes that share a database but "
            f"not their SECRET_KEY the same line {signing_keys.KEYS_EXAMPLE}. {_HOW_TO_ALLOW}"
        )
    return ""


def _check_unsigned(task: Any, problem: str) -> None:
    origin = short_repr(task.request.origin, 80)
    if not conf.current().signing.accepts_unsigned:
        raise BadSignature(f"the message from {origin} {problem}")
    summary = problem.partition(". ")[0].removesuffix(".")
    logger.warning("Accepted a message for %s from %s that %s.", task.name, origin, summary)


def _verify_own(task: Any, message: Any) -> Envelope:
    """Verify a message of the project, which never expires.

    Nodes that share the coordinator's database also share its keys, whatever their names.
    """
    served = {queue.rpartition(".")[0] for queue in task.app.amqp.queues.consume_from}
    return unseal(
        message,
        signing_keys.own_keys(),
        task=task.name,
        receiver=conf.current().node,
        other_receivers=() if task.request.is_eager else served,
        now_ms=None,
    )


def _verify(task: Any, message: Any, caller: TaskCaller) -> Envelope:
    settings = conf.current()
    envelope = unseal(
        message, caller.keys, task=task.name, receiver=settings.node, now_ms=clock.time_ms()
    )
    if (valid_ms := envelope.expires_ms - envelope.issued_ms) > settings.op_id_ttl_ms:
        raise BadSignature(
            f"a message from {envelope.sender!r} is valid for {valid_ms / 1000:.0f} s, which is "
            f"longer than OP_ID_TTL ({settings.op_id_ttl_ms / 1000:g} s). Sign it with an earlier "
            "expiry."
        )
    return envelope


def _check_time_window(signed: Mapping[str, Any]) -> None:
    """Enforce the sender's `eta` and `expires`, which Celery reads from unsigned headers."""
    now_ms = clock.time_ms()
    if isinstance(eta_ms := signed.get("eta_ms"), int) and now_ms < eta_ms - SKEW_MS_MAX:
        raise BadSignature(f"the message is due only in {(eta_ms - now_ms) / 1000:.0f} s.")
    if isinstance(end_ms := signed.get("expires_ms"), int) and now_ms > end_ms + SKEW_MS_MAX:
        raise BadSignature(f"the message expired {(now_ms - end_ms) / 1000:.0f} s ago.")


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
    fields = {field: signed.get(field) for field in (*relays.FOLLOW_UPS, "reply_to", "origin")}
    request.update(fields, correlation_id=request.id)
