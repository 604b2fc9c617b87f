from typing import Any

from django.db.models import Model


class AccountingRouter:
    """Keeps the accounting app, and no other, in the database `accounting`."""

    def db_for_read(self, model: type[Model], **hints: Any) -> str | None:
        return "accounting" if model._meta.app_label == "accounting" else None

    db_for_write = db_for_read

    def allow_migrate(self, db: str, app_label: str, **hints: Any) -> bool:
        return (db == "accounting") == (app_label == "accounting")
