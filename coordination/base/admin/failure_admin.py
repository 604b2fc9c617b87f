"""The admin's list of all failures, with those of branches that another project coordinates."""

from django.contrib import admin
from django.db.models import Q
from django.utils.translation import gettext_lazy as _

from coordination.base.admin.columns import AdminColumns
from coordination.base.admin.model_admins import ReadOnlyAdmin
from coordination.security.tables import Failure

FAILURE = AdminColumns(
    {
        "at": _("time"),
        "name": _("name"),
        "step": _("step"),
        "attempt": _("attempt"),
        "worker": _("worker"),
        "detail": _("error"),
    },
    readers={"detail": lambda row: row.texts["error"]},
)
_SUMMARY = ("at", "name", "step", "attempt", "worker", "detail")


@admin.register(Failure)
class FailureAdmin(ReadOnlyAdmin):
    list_display = FAILURE.pick(*_SUMMARY)
    fieldsets = (FAILURE.fieldset(None, *_SUMMARY),)
    search_fields = ("name", "step", "worker")
    ordering = ("-id",)
    window_column = "id"

    def always_listed(self, search: str, using: str) -> Q:
        return Q(name=search)

    def failure_key(self, row: Failure) -> tuple[str, ...]:
        return row.object, row.name, row.part
