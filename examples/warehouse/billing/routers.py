from typing import Any

from django.db.models import Model


class BillingRouter:
    """Keeps the billing app, and no other, in the database `billing`."""

    def db_for_read(self, model: type[Model], **hints: Any) -> str | None:
        return "billing" if model._meta.app_label == "billing" else None

    db_for_write = db_for_read

    def allow_migrate(self, db: str, app_label: str, **hints: Any) -> bool:
        return (db == "billing") == (app_label == "billing")
