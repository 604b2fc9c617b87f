"""Migration operations for the SQL that only some PostgreSQL databases get."""

from django.apps.registry import Apps
from django.db.backends.base.schema import BaseDatabaseSchemaEditor

from coordination.migrations._schema_code import RunSchemaCode

# Only the current schema counts, so a tenant's migration leaves the shared objects alone.
_EXISTS = """
SELECT EXISTS (SELECT FROM pg_class WHERE relname = %s AND relnamespace = n.oid)
    OR EXISTS (SELECT FROM pg_proc WHERE proname = %s AND pronamespace = n.oid)
FROM pg_namespace n WHERE nspname = current_schema()"""
_HAS_TABLE = """
SELECT EXISTS (SELECT FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
    WHERE relname = %s AND relkind IN ('r', 'p', 'v') AND nspname = current_schema())"""
COPY_GRANTS = """
DO $$ DECLARE
    g record;
BEGIN
    FOR g IN SELECT a.* FROM pg_class c, aclexplode(coalesce(c.relacl, acldefault('r', c.relowner))) a
        WHERE c.oid = to_regclass('{like}')
    LOOP
        EXECUTE format('GRANT %s ON {table} TO %s', g.privilege_type,
            CASE WHEN g.grantee = 0 THEN 'PUBLIC' ELSE g.grantee::regrole::text END);
    END LOOP;
END $$"""


def exists(schema_editor: BaseDatabaseSchemaEditor, *names: str) -> bool:
    """Return whether the database is PostgreSQL, and has all these tables, views or functions.

    `sqlmigrate` may run before the earlier migrations, so it prints the condition and assumes it.
    """
    if schema_editor.connection.vendor != "postgresql":
        return False
    if schema_editor.collect_sql:
        schema_editor.collected_sql.append(f"-- Only in a database that has {', '.join(names)}:")
        return True
    with schema_editor.connection.cursor() as cursor:
        for name in names:
            cursor.execute(_EXISTS, [name, name])
            if not cursor.fetchone()[0]:
                return False
    return True


def has_table(schema_editor: BaseDatabaseSchemaEditor, name: str) -> bool:
    """Like `exists`, but ignore a function of that name, such as `concord_queue_record`."""
    if schema_editor.collect_sql or schema_editor.connection.vendor != "postgresql":
        return exists(schema_editor, name)
    with schema_editor.connection.cursor() as cursor:
        cursor.execute(_HAS_TABLE, [name])
        return bool(cursor.fetchone()[0])


class RunPostgreSQL(RunSchemaCode):
    """Runs idempotent SQL in each PostgreSQL database that has the table or function `requires`."""

    def __init__(self, sql: str, reverse_sql: str, *, requires: str) -> None:
        super().__init__(self._run, self._reverse, elidable=False)
        self._sql = sql
        self._reverse_sql = reverse_sql
        self._requires = requires

    def describe(self) -> str:
        """Return the heading that `sqlmigrate` prints."""
        return "Run SQL on PostgreSQL"

    def _run(self, apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
        if self._sql and exists(schema_editor, self._requires):
            schema_editor.execute(self._sql, params=None)

    def _reverse(self, apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
        if self._reverse_sql and exists(schema_editor, self._requires):
            schema_editor.execute(self._reverse_sql, params=None)


class CopyGrants(RunPostgreSQL):
    """Gives each role the same access to a new table as to the table `like`.

    Running processes may use a role that does not own the tables.
    """

    def __init__(self, table: str, *, like: str) -> None:
        super().__init__(COPY_GRANTS.format(table=table, like=like), "", requires=table)

    def describe(self) -> str:
        """Return the heading that `sqlmigrate` prints."""
        return f"Copy grants to {self._requires}"
