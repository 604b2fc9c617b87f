"""The table that holds the tracebacks of the project's code."""

from functools import cached_property

from django.db import models
from django.utils.translation import gettext_lazy as _

from coordination.exceptions import DecryptionFailed
from coordination.security import encryption


class Failure(models.Model):
    """One exception of the project's code. `failures.FailureSite` describes the fields."""

    id = models.BigAutoField(primary_key=True)
    object = models.TextField()
    name = models.TextField()
    part = models.TextField()
    step = models.TextField()
    attempt = models.IntegerField()
    dead_letter = models.BooleanField()
    worker = models.TextField()
    at = models.DateTimeField()
    detail = models.JSONField()
    """The error text and the traceback, encrypted together if encryption is on."""

    class Meta:
        db_table = "concord_failure"
        default_permissions = ()
        verbose_name = _("failure")
        verbose_name_plural = _("failures")
        indexes = (
            models.Index(fields=("name", "part", "id"), name="concord_failure_name"),
            models.Index(fields=("dead_letter", "at"), name="concord_failure_at"),
        )

    def __str__(self) -> str:
        return f"{self.object} {self.name}"

    @cached_property
    def texts(self) -> dict[str, str]:
        """The "error" and the "traceback", decrypted but not masked."""
        try:
            return dict(encryption.decrypt_json(self.detail, self.context(self.object, self.name)))
        except DecryptionFailed as error:
            return {"error": encryption.placeholder(error), "traceback": ""}

    @staticmethod
    def context(object_type: str, name: str) -> str:
        """Return the encryption context, which ties a traceback to its object."""
        return f"failure:{object_type}:{name}"
