"""Every migration since 0.3, including any new one, takes only short locks and can be reversed."""

from collections import defaultdict
from contextlib import contextmanager

import pytest
from django.db import connection
from django.db.migrations.executor import MigrationExecutor
from django.db.migrations.loader import MigrationLoader

from coordination.migrations import _index_builds
from coordination.migrations._online import OnlineMigration
from tests.support.databases import replaced_database

LAST_OF_0_3 = ("coordination", "0048_task_insert")
SCHEMA = r"""
SELECT concat_ws(' ', oid::regprocedure, md5(regexp_replace(prosrc, '--[^\n]*|\s', '', 'g')),
    ARRAY(SELECT unnest(proconfig) ORDER BY 1)) FROM pg_proc WHERE starts_with(proname, 'concord_')
UNION ALL SELECT pg_get_triggerdef(oid) FROM pg_trigger WHERE NOT tgisinternal
UNION ALL SELECT indexdef FROM pg_indexes WHERE schemaname = 'public'
UNION ALL SELECT concat_ws(' ', relname, reloptions) FROM pg_class WHERE relname ~ '^concord_'
UNION ALL SELECT concat_ws(' ', relname, attname, atttypid::regtype, attnotnull, atthasdef)
    FROM pg_attribute JOIN pg_class c ON c.oid = attrelid
    WHERE relname ~ '^concord_' AND attnum > 0 AND NOT attisdropped"""
TABLES = "FROM pg_class WHERE relname ~ '^concord_' AND relkind IN ('r', 'v')"
FILES = f"SELECT relname, relfilenode {TABLES}"
DENIED = f"SELECT relname {TABLES} AND NOT has_table_privilege('pg_monitor', oid, 'SELECT')"
BLOCKING_LOCKS = """
SELECT relation::regclass::text, mode FROM pg_locks
WHERE pid = pg_backend_pid() AND mode ~ '^(Share|ShareRowExclusive|(Access)?Exclusive)Lock'"""
#: These hold a few rows for each queue.
SMALL_TABLES = {"concord_queue_tally", "concord_queue_depth"}
#: No release reads this index, so a reverse does not block writes to build it again.
UNUSED_INDEX = "concord_celery_message_id_7dc0320c_like"


def recent_migrations(loader):
    nodes = sorted(key for key in loader.graph.nodes if key[0] == "coordination")
    return [loader.graph.nodes[key] for key in nodes if key > LAST_OF_0_3]


def rows(sql):
    return connection.connection.execute(sql).fetchall()


class MigrationTrial:
    """Runs one migration in either direction, and collects what it does wrong."""

    def __init__(self, migration, state, faults):
        self.migration = migration
        self.state = state
        self.faults = faults
        self.schema = set(rows(SCHEMA))
        self.files = dict(rows(FILES))

    def forwards(self):
        state = self._run(self.migration.apply)
        after = dict(rows(FILES))
        self.files = {table: file for table, file in self.files.items() if table in after}
        rewritten = self.files.items() - after.items()
        self.faults.update(f"rewrites {table}" for table, _ in rewritten)
        return state

    def backwards(self):
        self._run(self.migration.unapply)
        differences = {row for row in self.schema ^ set(rows(SCHEMA)) if UNUSED_INDEX not in row[0]}
        self.faults.update(f"the reverse differs in {item}" for (item,) in differences)

    def _run(self, direction):
        atomic = self.migration.atomic
        connection.connection.execute("SET default_transaction_read_only = on")
        with connection.schema_editor(collect_sql=True, atomic=atomic) as printer:
            direction(self.state.clone(), printer, collect_sql=True)
        connection.connection.execute("RESET default_transaction_read_only")
        printed = "\n".join(printer.collected_sql)
        with self._watching(printed), connection.schema_editor(atomic=atomic) as editor:
            return direction(self.state.clone(), editor)

    @contextmanager
    def _watching(self, printed):
        declared = set()

        def check(execute, sql, *arguments):
            result = execute(sql, *arguments)
            is_routine = sql.strip().startswith(("SELECT", "ANALYZE", "DROP INDEX CONCURRENTLY"))
            if is_routine or "django_migrations" in sql or "SAVEPOINT" in sql:
                return result
            # `sqlmigrate` cannot know which of the tables exist.
            if ("LOCK TABLE" if sql.startswith("LOCK TABLE") else sql) not in printed:
                self.faults.add(f"sqlmigrate omits {sql[:80]}")
            for table, mode in rows(BLOCKING_LOCKS):
                if sql.startswith("LOCK TABLE"):
                    declared.add(table)
                elif table in self.files and table not in declared:
                    self.faults.add(f"locked_tables lacks {table}")
                elif table in self.files.keys() - SMALL_TABLES and mode == "ShareLock":
                    self.faults.add(f"blocks writes while it builds an index on {table}")
            return result

        with connection.execute_wrapper(check):
            yield


def test_every_migration_takes_its_locks_in_short_attempts():
    migrations = [it for it in recent_migrations(MigrationLoader(None)) if it.operations]

    assert [it.name for it in migrations if not isinstance(it, OnlineMigration)] == []


@pytest.mark.django_db(transaction=True)
def test_every_migration_is_printable_unobtrusive_and_reversible(monkeypatch):
    monkeypatch.setattr(_index_builds, "SMALL_TABLE_BYTES", -1)
    faults = defaultdict(set)
    trials = []
    with replaced_database("default"):
        executor = MigrationExecutor(connection)
        state = executor.migrate([LAST_OF_0_3])
        connection.connection.execute("GRANT SELECT ON ALL TABLES IN SCHEMA public TO pg_monitor")
        for migration in recent_migrations(executor.loader):
            trials.append(MigrationTrial(migration, state, faults[migration.name]))
            state = trials[-1].forwards()
        faults["CopyGrants is missing for"].update(table for (table,) in rows(DENIED))
        for trial in reversed(trials[1:]):  # the first leaves its functions to `migrate zero`
            trial.backwards()

    found = [f"{name}: {fault}" for name in faults for fault in sorted(faults[name])]
    assert not found, "\n".join(found)
