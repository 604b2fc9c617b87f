"""Fields and constraints for the few tables that Concord also needs in a MySQL database."""

from typing import Any

from django.db import models
from django.db.backends.base.base import BaseDatabaseWrapper


class ExactTextField(models.TextField):
    """A text field that compares case-sensitively. MySQL can index it only with a `max_length`."""

    def db_type(self, connection: BaseDatabaseWrapper) -> str | None:
        """Return the column type: plain text everywhere except on MySQL."""
        if connection.vendor != "mysql":
            return super().db_type(connection)
        kind = "longtext" if self.max_length is None else f"varchar({self.max_length})"
        return f"{kind} CHARACTER SET utf8mb4 COLLATE utf8mb4_bin"


class UniqueTextConstraint(models.UniqueConstraint):
    """A unique constraint on unbounded text. Omitted on MySQL, which cannot index such a column."""

    def constraint_sql(self, model: Any, schema_editor: Any) -> Any:
        """Return the clause for CREATE TABLE, or None on MySQL."""
        if schema_editor.connection.vendor == "mysql":
            return None
        return super().constraint_sql(model, schema_editor)
