"""Keeps the outcome of a `@once` task in its inbox record, for duplicates."""

from dataclasses import dataclass
from typing import Any, Final
from uuid import UUID

from celery.exceptions import Ignore

from coordination.celery_outbox.encryption_contexts import of_result
from coordination.connections import celery_messages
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
