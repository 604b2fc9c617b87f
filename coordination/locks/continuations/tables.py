"""The `Continuation` model: a Celery task that waits for a lock.

The rows are in the database `COORDINATION["TRANSACTIONS"]["USING"]`, so they survive the crash of
any process.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from django.db import models
from django.db.models import Func, Q

from coordination.kernel import typed_values
from coordination.locks.continuations.types import ContinuationForm, ContinuationState
from coordination.locks.core.choices import LockMode, ResourceKind
from coordination.security import encryption

if TYPE_CHECKING:
    from coordination.locks.core.types import LockRequest
    from coordination.security.failures import FailureSite

ENCRYPTED_FIELDS = ("signature", "on_timeout")

_NOW = Func(function="clock_timestamp", output_field=models.DateTimeField())
_OPEN = Q(
    state__in=[ContinuationState.WAITING, ContinuationState.GRANTED, ContinuationState.RUNNING]
)


def encryption_context(id_: str, field: str) -> str:
    """Return the associated data for encrypting `field` of the `Continuation` row `id_`.

    Decryption needs the same text, so a value that is copied to another row or field is rejected.
    """
    return f"continuation:{id_}:{field}"


class Continuation(models.Model):
    """A Celery task that waits for a lock."""

    id = models.TextField(primary_key=True)
    """An id derived from the caller's `op_id` (idempotency key), so a retry adds no second row."""
    form = models.TextField(choices=[(form.value, form.value) for form in ContinuationForm])
    state = models.TextField(choices=[(state.value, state.value) for state in ContinuationState])
    store = models.TextField()
    name = models.TextField()
    mode = models.TextField()
    ttl_ms = models.BigIntegerField()
    owner = models.TextField()
    context = models.TextField()
    metadata = models.TextField()
    signature = models.JSONField()
    on_timeout = models.JSONField(null=True)
    deadline_at = models.DateTimeField(null=True)
    # Increases each time the lock is requested again because the worker died or never started.
    attempt = models.IntegerField(default=1)
    token = models.BigIntegerField(null=True)
    # The scheduler process that has claimed this row, and when its claim expires.
    keeper = models.TextField(default="")
    keeper_until = models.DateTimeField(db_default=_NOW)
    # Whether the Celery message for the current state was sent.
    told = models.BooleanField(default=False)
    created_at = models.DateTimeField(db_default=_NOW)
    changed_at = models.DateTimeField(db_default=_NOW)
    error = models.TextField(default="")

    class Meta:
        db_table = "concord_continuation"
        default_permissions = ()
        indexes = (
            models.Index(fields=("created_at",), condition=_OPEN, name="concord_continuation_open"),
            models.Index(
                fields=("changed_at",), condition=Q(told=False), name="concord_continuation_untold"
            ),
        )

    def __str__(self) -> str:
        return f"{self.id} {self.state}"

    def decrypted(self, field: str) -> Any:
        """Return the Celery signature in one of the `ENCRYPTED_FIELDS`. Raises DecryptionFailed."""
        context = encryption_context(self.id, field)
        return typed_values.unwrap(encryption.decrypt_json(getattr(self, field), context))

    def failure_site(self, task: str) -> FailureSite:
        """Return where a failure of this continuation's `task` is saved: on the lock's page."""
        from coordination.locks.observe.projection import key_of
        from coordination.security.failures import FailureSite

        name = key_of(self.store, ResourceKind.LOCK, self.name)
        return FailureSite(object="lock", name=name, part=self.id, step=task, attempt=self.attempt)

    def request(self) -> LockRequest:
        """Return the lock request of the current attempt. Each attempt has its own request id."""
        from coordination.locks.core.types import RESULT_TTL_MS, LockRequest, Resource

        return LockRequest(
            resource=Resource(ResourceKind.LOCK, self.name),
            id=f"{self.id}-{self.attempt}",
            mode=LockMode(self.mode),
            ttl_ms=self.ttl_ms,
            owner=self.owner,
            context=self.context,
            metadata=self.metadata,
            result_ttl_ms=RESULT_TTL_MS,
        )
