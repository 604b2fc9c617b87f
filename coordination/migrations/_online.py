"""The base class of the migrations that run while the site serves requests."""

from collections.abc import Sequence
from itertools import takewhile
from typing import ClassVar

from django.core.management import CommandError
from django.db import migrations
from django.db.backends.base.schema import BaseDatabaseSchemaEditor
from django.db.migrations.operations.base import Operation
from django.db.migrations.recorder import MigrationRecorder
from django.db.migrations.state import ProjectState

from coordination.migrations._indexes import AddIndexOnline, AddPostgreSQLIndex
from coordination.migrations._lock_attempts import run_with_short_locks
from coordination.migrations._recorded import RecordedMigration, make_rest_atomic
from coordination.migrations._schema_code import RunSchemaCode

INDEXES_PENDING = "coordination:indexes_pending"
"""The app under which `django_migrations` lists a migration that lacks at most its last indexes."""


class OnlineMigration(RecordedMigration):
    """A migration that never makes PostgreSQL's other sessions wait behind it for long.

    It has three parts, and continues with the right one after an interruption:

    1. The indexes at the head of `operations` are built concurrently.
    2. All operations that add no index run in one transaction, in short lock attempts.
    3. The remaining indexes are built concurrently.

    The reverse is one transaction in short lock attempts.

    `sqlmigrate` runs the code of a `RunSchemaCode`, which must therefore make its changes with
    `schema_editor.execute()`.
    """

    locked_tables: ClassVar[Sequence[str]] = ()
    """The existing tables and views that the transaction alters, in the order that calls use them."""

    def __init_subclass__(cls) -> None:
        super().__init_subclass__()
        cls.atomic = not any(_adds_index(operation) for operation in cls.operations)
        for operation in cls.operations:
            if isinstance(operation, RunSchemaCode):
                operation.reduces_to_sql = True  # type: ignore[misc]

    def apply(
        self,
        project_state: ProjectState,
        schema_editor: BaseDatabaseSchemaEditor,
        collect_sql: bool = False,
    ) -> ProjectState:
        """Apply the parts that an earlier `migrate` has not finished."""
        if schema_editor.connection.vendor != "postgresql":
            make_rest_atomic(schema_editor)
            return super().apply(project_state, schema_editor, collect_sql)

        first_indexes = list(takewhile(_adds_index, self.operations))
        rest = self.operations[len(first_indexes) :]
        changes = self._part([operation for operation in rest if not _adds_index(operation)])
        last_indexes = [operation for operation in rest if _adds_index(operation)]
        needs_record = bool(changes.operations) and not self.atomic and not collect_sql
        recorder = MigrationRecorder(schema_editor.connection)
        state = self._part(first_indexes).apply(project_state, schema_editor, collect_sql)

        def change(editor: BaseDatabaseSchemaEditor) -> ProjectState:
            if needs_record:
                recorder.record_applied(INDEXES_PENDING, self.name)
            return changes.apply(state.clone(), editor, collect_sql)

        if needs_record and (INDEXES_PENDING, self.name) in recorder.applied_migrations():
            state = changes.mutate_state(state)
        elif changes.operations:
            state = run_with_short_locks(schema_editor, change, tables=self.locked_tables)
        state = self._part(last_indexes).apply(state, schema_editor, collect_sql)
        if needs_record:
            make_rest_atomic(schema_editor)
            recorder.record_unapplied(INDEXES_PENDING, self.name)
        return state

    def unapply(
        self,
        project_state: ProjectState,
        schema_editor: BaseDatabaseSchemaEditor,
        collect_sql: bool = False,
    ) -> ProjectState:
        """Reverse all operations in one transaction."""

        def change(editor: BaseDatabaseSchemaEditor) -> ProjectState:
            state = self._part(self.operations).unapply(project_state, editor, collect_sql)
            self._delete_record(editor)
            return state

        if schema_editor.connection.vendor != "postgresql":
            make_rest_atomic(schema_editor)
            return change(schema_editor)
        if not collect_sql:
            _check_no_indexes_pending(schema_editor)
        tables = dict.fromkeys([*self.locked_tables, *self._indexed_tables(project_state)])
        return run_with_short_locks(schema_editor, change, tables=list(tables))

    def _part(self, operations: Sequence[Operation]) -> migrations.Migration:
        """Return an ordinary migration with these operations, which opens no transaction."""
        attributes = {"operations": operations, "atomic": False}
        part: type[migrations.Migration] = type("Part", (migrations.Migration,), attributes)
        return part(self.name, self.app_label)

    def _indexed_tables(self, state_before: ProjectState) -> list[str]:
        tables = []
        for operation in self.operations:
            if isinstance(operation, AddPostgreSQLIndex):
                tables.append(operation.table)
            elif isinstance(operation, AddIndexOnline):
                model = state_before.models.get((self.app_label, operation.model_name.lower()))
                if model is not None:
                    tables.append(model.options["db_table"])
        return tables


def _adds_index(operation: Operation) -> bool:
    return isinstance(operation, AddIndexOnline | AddPostgreSQLIndex)


def _check_no_indexes_pending(schema_editor: BaseDatabaseSchemaEditor) -> None:
    """Refuse to go back past a half-applied migration, which Django would not reverse."""
    applied = MigrationRecorder(schema_editor.connection).applied_migrations()
    for app, name in applied:
        if app == INDEXES_PENDING and ("coordination", name) not in applied:
            raise CommandError(
                f"Migration {name} was interrupted, and can be reversed only once it is complete. "
                f"Run `migrate coordination {name}` on this database first."
            )
