"""The migration operations that install, replace or drop Concord's PostgreSQL functions."""

import re
from collections.abc import Container, Iterable
from pathlib import Path

from django.apps.registry import Apps
from django.db.backends.base.schema import BaseDatabaseSchemaEditor

from coordination.migrations._postgresql import exists
from coordination.migrations._schema_code import RunSchemaCode

SOURCES = Path(__file__).parent / "sql"
DEFINITION = re.compile(
    r"^CREATE (?:OR REPLACE )?(FUNCTION (\w+)\(.*?\$\$.*?\$\$;)", re.DOTALL | re.MULTILINE
)
NEW_TABLE = re.compile(r"^CREATE (?:UNLOGGED )?TABLE IF NOT EXISTS (\w+)", re.MULTILINE)


class ReplaceFunctions(RunSchemaCode):
    """Runs an idempotent file of `sql/` in each PostgreSQL database that has a given function.

    The reverse restores each function that the file defines from the latest earlier file, and
    drops the new ones.
    """

    def __init__(self, source: str, *, requires: str, reverse_sql: str = "") -> None:
        """Describe the operation.

        Args:
            source: the name of the file.
            requires: a function that shows that the database is a store of this kind.
            reverse_sql: undoes the file's other statements, after the functions were restored.
        """
        super().__init__(self._install, self._restore, elidable=False)
        self._source = source
        self._requires = requires
        self._reverse_sql = reverse_sql

    def describe(self) -> str:
        """Return the heading that `sqlmigrate` prints."""
        return f"Replace the functions of {self._source}"

    def creates(self, *, given: Container[str]) -> set[str]:
        """Return the file's functions and tables, if a database with the `given` ones runs it."""
        if self._requires not in given:
            return set()
        path = SOURCES / self._source
        return {*read_definitions([path]), *NEW_TABLE.findall(path.read_text())}

    def _install(self, apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
        if exists(schema_editor, self._requires):
            schema_editor.execute((SOURCES / self._source).read_text(), params=None)

    def _restore(self, apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
        if not exists(schema_editor, self._requires):
            return
        earlier = self._earlier_definitions()
        defined = read_definitions([SOURCES / self._source])
        for name in defined:
            if name in earlier:
                schema_editor.execute(earlier[name], params=None)
        if self._reverse_sql:
            schema_editor.execute(self._reverse_sql, params=None)
        if new := sorted(defined.keys() - earlier.keys()):
            schema_editor.execute(f"DROP FUNCTION IF EXISTS {', '.join(new)} CASCADE")

    def _earlier_definitions(self) -> dict[str, str]:
        return read_definitions(path for path in _source_files() if path.name < self._source)


class DropFunctions(RunSchemaCode):
    """Drops functions that nothing calls. The reverse restores their last versions.

    `requires` is a remaining function that the same databases have.
    """

    def __init__(self, *names: str, requires: str) -> None:
        super().__init__(self._drop, self._restore, elidable=False)
        self.names = names
        self._requires = requires

    def describe(self) -> str:
        """Return the heading that `sqlmigrate` prints."""
        return "Drop unused functions"

    def _drop(self, apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
        if exists(schema_editor, self._requires):
            schema_editor.execute(f"DROP FUNCTION IF EXISTS {', '.join(self.names)}")

    def _restore(self, apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
        if not exists(schema_editor, self._requires):
            return
        definitions = read_definitions(_source_files())
        for name in self.names:
            # Migration 0033 changed this name in the installed functions, and in no file.
            definition = definitions[name].replace("INTO concord_event ", "INTO concord_event_row ")
            schema_editor.execute(definition, params=None)


def _source_files() -> list[Path]:
    return [path for path in sorted(SOURCES.glob("*.sql")) if not path.stem.endswith("_reverse")]


def read_definitions(paths: Iterable[Path]) -> dict[str, str]:
    """Return the last statement that defines each function in SQL files, by the function's name."""
    return {
        name: f"CREATE OR REPLACE {definition}"
        for path in paths
        for definition, name in DEFINITION.findall(path.read_text())
    }
