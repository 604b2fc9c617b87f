"""The tables of the audit log. Only `repository` writes them; the models are for reading."""

from django.db import models
from django.utils.translation import gettext_lazy as _

from coordination.security.audit.actions import EntryStatus

__all__ = ["AuditEntry", "AuditHead", "EntryStatus"]


class AuditEntry(models.Model):
    """An audit log entry: the start, result or refusal of an operator action.

    An action that predates the log has one imported entry instead.

    Each action has exactly one entry whose `intent` is null. If that entry is STARTED, a later
    entry (its `result`) points to it through `intent`, repeats its columns, and adds `after` or
    `error`.
    """

    number = models.BigIntegerField(primary_key=True)
    """The position in the log, from 1 and without gaps."""
    at = models.DateTimeField()
    status = models.TextField()
    intent = models.OneToOneField(
        "self", models.DO_NOTHING, null=True, db_constraint=False, related_name="result"
    )
    action = models.TextField()
    object = models.TextField()
    name = models.TextField()
    actor = models.TextField()
    entry_point = models.TextField()
    address = models.TextField()
    reason = models.TextField()
    before = models.JSONField(default=dict)
    """The request's arguments, and what is known of the state before the action."""
    after = models.JSONField(default=dict)
    error = models.TextField()
    source = models.TextField()
    """The row that an imported entry was copied from, such as "intervention:7"."""
    key_id = models.TextField()
    previous = models.TextField()
    """The link to the preceding entry. See `chain`."""
    digest = models.TextField()

    class Meta:
        db_table = "concord_audit_entry"
        verbose_name = _("audit log entry")
        verbose_name_plural = _("audit log entries")
        default_permissions = ()
        indexes = (
            models.Index(fields=("at",), name="concord_audit_at"),
            models.Index(fields=("source",), name="concord_audit_source"),
        )

    def __str__(self) -> str:
        return f"{self.number} {self.action} {self.name} by {self.actor}"


class AuditHead(models.Model):
    """The single row that names the audit log's last entry, so that truncation is detected."""

    id = models.SmallIntegerField(primary_key=True)
    number = models.BigIntegerField()
    seal = models.TextField()

    class Meta:
        db_table = "concord_audit_head"
        default_permissions = ()

    def __str__(self) -> str:
        return f"head at {self.number}"
