"""Keeps the outcome of a `@once` task in its inbox record, for duplicates."""

from dataclasses import dataclass
from typing import Any, Final
from uuid import UUID

from celery.exceptions import Ignore

from coordination.celery_outbox.encryption_contexts import of_result
from coordination.connections import celery_compat, celery_messages
from coordination.queues.inbox.tables import InboxRecord
from coordination.security.encryption import decrypt_bytes, encrypt_bytes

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


def save(key: UUID, outcome: OnceOutcome, *, app: Any, using: str) -> None:
    """Store an outcome in the open transaction. One that cannot be serialized counts as None."""
    if outcome.ignore is not None:
        data: bytes | None = _IGNORED
    else:
        data = None if outcome.value is None else celery_messages.dump_result(outcome.value, app)
    if data is not None:
        stored = encrypt_bytes(data, of_result(key))
        InboxRecord.objects.using(using).filter(key=key).update(result=stored)


def load(key: UUID, *, app: Any, using: str) -> OnceOutcome:
    """Return the outcome of the run that has committed. Raises DecryptionFailed."""
    records = InboxRecord.objects.using(using).filter(key=key)
    if (stored := records.values_list("result", flat=True).first()) is None:
        return OnceOutcome()
    data = decrypt_bytes(bytes(stored), of_result(key))
    if data == _IGNORED:
        return OnceOutcome(ignore=Ignore("The task was replaced or ignored in its first run."))
    return OnceOutcome(celery_messages.load_result(data, app))
