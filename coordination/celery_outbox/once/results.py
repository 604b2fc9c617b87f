"""Keeps the outcome of a `@once` task in its inbox record, for duplicates."""

import logging
from dataclasses import dataclass
from typing import Any, Final
from uuid import UUID

from celery.exceptions import Ignore

from coordination.celery_outbox.encryption_contexts import of_result
from coordination.connections.celery import compat as celery_compat
from coordination.connections.celery import messages as celery_messages
from coordination.connections.celery import serializers as celery_serializers
from coordination.queues.inbox.tables import InboxRecord
from coordination.security.encryption import decrypt_bytes, encrypt_bytes

logger = logging.getLogger(__name__)

_IGNORED: Final = b"ignored"


@dataclass(frozen=True, slots=True)
class OnceOutcome:
    """How a run that commits has ended."""

    value: Any = None
    ignore: Ignore | None = None
    """What `replace()` has raised."""

    def deliver(self) -> Any:
        """End the task in the same way."""
        if self.ignore is not None:
            raise self.ignore
        return self.value


def is_wanted(task: Any) -> bool:
    """Return whether the caller or a successor of the running task may need its return value."""
    request = task.request
    if request.chain or request.callbacks or request.chord:
        return True
    if request.is_eager and celery_compat.eager_chain_steps(request.id):
        return True
    # The class of the request has a default, which would hide the task's option.
    option_of_call = vars(request).get("ignore_result")
    return not (task.ignore_result if option_of_call is None else option_of_call)


def _serializers(task: Any) -> list[str]:
    """Return the serializers to try. The first one gives a duplicate's reader the same value."""
    of_results = task.app.conf.result_serializer
    if not celery_serializers.accepts(task.app, task.serializer):
        return [of_results]
    # A chain or a link gets the value in a message, and a chord from the result backend.
    if task.request.chain or task.request.callbacks:
        return [task.serializer, of_results]
    return [of_results, task.serializer]


def save(key: UUID, outcome: OnceOutcome, *, task: Any, using: str) -> None:
    """Store an outcome in the open transaction. One that cannot be serialized counts as None."""
    if outcome.ignore is not None:
        data: bytes | None = _IGNORED
    elif outcome.value is None:
        data = None
    else:
        data = celery_messages.dump_result(outcome.value, dict.fromkeys(_serializers(task)))
    if data is not None:
        stored = encrypt_bytes(data, of_result(key))
        InboxRecord.objects.using(using).filter(key=key).update(result=stored)


def load(key: UUID, *, task: Any, using: str) -> OnceOutcome:
    """Return the outcome of the run that has committed. Raises DecryptionFailed."""
    records = InboxRecord.objects.using(using).filter(key=key)
    if (stored := records.values_list("result", flat=True).first()) is None:
        return OnceOutcome()
    data = decrypt_bytes(bytes(stored), of_result(key))
    if data == _IGNORED:
        return OnceOutcome(ignore=Ignore("The task was replaced or ignored in its first run."))
    try:
        return OnceOutcome(celery_messages.load_result(data, task.app))
    except ValueError as error:  # the task has committed, so its duplicate must not fail
        logger.warning(
            "A duplicate of %s returns None, because its first result is unreadable: %s.",
            task.name,
            error,
        )
        return OnceOutcome()
