"""The SQL that empties a PostgreSQL database after each of a project's `TransactionTestCase` tests.

TRUNCATE replaces the files of a table and of all its indexes, even if the table is empty. Concord
has several times as many of those as a new project, and a test uses few or none.
"""

from collections.abc import Iterable, Sequence

from django.apps import apps
from django.db.backends.base.base import BaseDatabaseWrapper

from coordination.runtime import testmode

# This is one statement, because the audit log's trigger recognizes a flush by the tables it names.
_TRUNCATE_USED = """
DO $flush$
DECLARE
    concord_tables regclass[] := {concord_array};
    tables regclass[];
BEGIN
    -- Wait for open transactions, as TRUNCATE does. They may still write to an unused table.
    LOCK TABLE {concord_list};
    -- VACUUM can shrink a used table to nothing, but it leaves a row count.
    tables := ARRAY(SELECT oid FROM pg_class
        WHERE oid = ANY (concord_tables) AND (pg_relation_size(oid) > 0 OR reltuples >= 0));
    IF cardinality(tables) > 0 THEN
        -- Tables with foreign keys must be truncated together, and TRUNCATE triggers must fire.
        tables := tables || ARRAY(SELECT oid::regclass FROM pg_class
            WHERE oid = ANY (concord_tables) AND relhastriggers);
    END IF;
    tables := {project_array} || tables;
    IF cardinality(tables) > 0 THEN
        EXECUTE 'TRUNCATE ' || array_to_string(tables, ', ');
    END IF;
END $flush$;"""


def truncate_used_tables(connection: BaseDatabaseWrapper, tables: Sequence[str]) -> str | None:
    """Return a statement that truncates `tables`, except for Concord's unused ones.

    Return None if Django's own statement must run, as it always does outside tests.
    """
    if connection.vendor != "postgresql" or not testmode.active():
        return None
    models = apps.all_models["coordination"].values()
    known = {model._meta.db_table for model in models}
    quote = connection.ops.quote_name
    concord_tables = [quote(table) for table in tables if table in known]
    project_tables = [quote(table) for table in tables if table not in known]
    if not concord_tables:
        return None
    return _TRUNCATE_USED.format(
        concord_list=", ".join(concord_tables),
        concord_array=_table_array(concord_tables),
        project_array=_table_array(project_tables),
    )


def _table_array(quoted_names: Iterable[str]) -> str:
    literals = ", ".join(f"$name${name}$name$" for name in quoted_names)
    return f"ARRAY[{literals}]::regclass[]"
