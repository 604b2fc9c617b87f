"""Validate the arguments of `distributed_transaction` before any I/O."""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any, Literal

from django.db import connections

from coordination import conf
from coordination.base.celery_api import signatures
from coordination.connections.celery.names import Signature, Task, current_task
from coordination.connections.django_db import database
from coordination.consensus.core.reserved_names import PAXOS
from coordination.consensus.stores.backends import registers_of
from coordination.exceptions import InvalidArgument
from coordination.kernel import names, suggestions, typed_values
from coordination.kernel.reprs import short_repr
from coordination.kernel.text_sanitizer import unstorable_reason
from coordination.runtime.attempt_context import is_in_attempt
from coordination.transactions.core.types import ROW_REGISTER, Protocol

CONTINUATION_ARGUMENT: dict[str, Any] = {}
"""A placeholder for the argument that the `then` task will receive, used to validate its signature.

`dispatch.continuation_argument` builds the real argument.
"""
PROTOCOLS = [each for each in Protocol if each is not Protocol.LAST_RESOURCE]
OPTION_NAMES = {"protocol", "deadline", "key", "wait", "then", "register"}


@dataclass(frozen=True, slots=True, kw_only=True)
class TransactionOptions:
    """The validated arguments of `distributed_transaction`."""

    name: str
    deadline_ms: int
    register: str
    protocol: Protocol = Protocol.TWO_PHASE
    key: str | None = None
    wait: bool = True
    then: dict[str, Any] | None = None


def check_option_names(options: Iterable[str]) -> None:
    """Raise InvalidArgument if an option of `distributed_transaction` has an unknown name.

    For `timeout`, the error suggests `deadline=` or `wait=` instead.
    """
    if "timeout" in options:
        raise InvalidArgument(
            "distributed_transaction takes no timeout=: pass deadline= to limit how long the "
            "transaction may stay undecided, or call result(wait=...) to limit how long you wait "
            "for the outcome."
        )
    for option in options:
        if option not in OPTION_NAMES:
            raise InvalidArgument(suggestions.unknown_message("option", option, OPTION_NAMES))


def parse_protocol(value: object) -> Protocol:
    """Return the protocol with this name. Raises InvalidArgument with the closest match."""
    for protocol in PROTOCOLS:
        if suggestions.fold_choice(value) == protocol:
            return protocol
    raise InvalidArgument(suggestions.unknown_message("protocol", value, map(str, PROTOCOLS)))


def validate_key(key: object) -> str | None:
    """Return a transaction's idempotency key as text, or None if no key was given.

    Raises InvalidArgument unless the key is an int, a UUID, a path, or a string of 1 to 200
    characters that PostgreSQL can store unchanged.
    """
    if key is None:
        return None
    text = names.name_text(key)
    if text is None or not 1 <= len(text) <= 200 or unstorable_reason(text):
        raise InvalidArgument(
            "key must be a str of 1 to 200 characters, without NUL or surrogates, or an int, a "
            f"UUID or a path, not {short_repr(key)}."
        )
    return text


def validate_wait(wait: object) -> bool:
    """Return the `wait` option of a transaction. Raises InvalidArgument unless it is a bool.

    Unlike `lock(wait=...)`, this option does not accept a duration.
    """
    if not isinstance(wait, bool):
        raise InvalidArgument(
            f"wait must be True or False, not {short_repr(wait)}: use deadline= to set how long "
            "the transaction may stay undecided."
        )
    return wait


def serialize_continuation(then: object) -> dict[str, Any] | None:
    """Serialize `then`, the Celery signature or task to send after the decision.

    Raises InvalidArgument for any other value except None.
    """
    if then is None:
        return None
    if isinstance(then, Task):
        then = then.s()
    if not isinstance(then, Signature):
        raise InvalidArgument(
            f"`then` takes a Celery signature or task, not {type(then).__name__}: "
            f"{short_repr(then)}."
        )
    payload = signatures.to_payload(then, CONTINUATION_ARGUMENT, what="the signature in then")
    stored: dict[str, Any] = typed_values.wrap(payload)
    return stored


def resolve_register(register: object, protocol: Protocol) -> str:
    """Validate the `register` option, which chooses where the transaction's outcome is stored.

    Return ROW_REGISTER (the transaction's row in the coordinator's database), "paxos", or the alias
    of a store. Raises InvalidArgument if the value is unknown or does not fit the protocol, and
    NotSupportedByStore if the store cannot hold outcomes.
    """
    settings = conf.current()
    if isinstance(register, str) and register not in settings.stores:
        folded = suggestions.fold_choice(register)
        register = folded if folded in (ROW_REGISTER, PAXOS) else register
    if protocol is Protocol.PAXOS:
        if register not in (None, PAXOS):
            raise InvalidArgument(
                "protocol 'paxos' always stores its votes in the Paxos quorum, so it cannot use "
                f"register {short_repr(register)} to store the outcome: leave register= out."
            )
        register = PAXOS
    elif register is None:
        register = settings.transactions.register
    known = [ROW_REGISTER, PAXOS, *settings.stores]
    if not isinstance(register, str) or register not in known:
        raise InvalidArgument(suggestions.unknown_message("register", register, known))
    if register != ROW_REGISTER:
        registers_of(register)
    return register


def parse_until(until: object) -> Literal["decided", "applied"]:
    """Validate the `until` argument of `result()`, and return "decided" or "applied".

    Case is ignored. Raises InvalidArgument for any other value.
    """
    match suggestions.fold_choice(until):
        case "decided":
            return "decided"
        case "applied":
            return "applied"
    raise InvalidArgument(f"until must be 'decided' or 'applied', not {short_repr(until)}.")


def check_outside_atomic(using: str, what: str) -> None:
    """Raise InvalidArgument if the caller has a transaction open on the database `using`."""
    if using in connections and database.in_transaction(using):
        raise InvalidArgument(
            f"{what} cannot be used inside atomic() of database {using!r}, or with its "
            "autocommit off, because Concord must commit there independently. Leave the block "
            "first, or turn ATOMIC_REQUESTS off for this view "
            "(@transaction.non_atomic_requests); in tests use TransactionTestCase.",
            store=using,
        )


def is_in_worker() -> bool:
    """Return whether a Celery task is running."""
    task: Any = current_task
    return bool(task) and not task.request.called_directly


def occupies_worker() -> bool:
    """Return whether the caller runs in a thread of a Celery worker, or of one of Concord's."""
    task: Any = current_task
    return is_in_attempt() or (is_in_worker() and not task.request.is_eager)


def check_not_in_worker(participant: str) -> None:
    """Raise InvalidArgument if `wait=True` is used inside a Celery task.

    The task would block its worker until `participant` has voted in another task.
    """
    if is_in_worker():
        raise InvalidArgument(
            f"wait=True inside a Celery task would block its worker until {participant!r} has "
            "voted; pass wait=False and then=<signature> to continue after the decision.",
            name=participant,
        )
