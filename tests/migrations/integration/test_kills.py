"""`migrate` continues from every state that a kill can leave, forwards and backwards."""

from contextlib import suppress

import pytest
from django.db import connections
from django.db.migrations.executor import MigrationExecutor
from psycopg.pq import TransactionStatus

from coordination.migrations import _index_builds
from tests.support.databases import replaced_database
from tests.support.transactions.branch_modes import LITE, sqlite

pytestmark = pytest.mark.django_db(transaction=True)

SCHEMA = {
    "sqlite": "SELECT name, sql FROM sqlite_master WHERE tbl_name LIKE 'concord%'",
    "postgresql": """
        SELECT proname, md5(prosrc) FROM pg_proc WHERE proname ~ '^concord_'
        UNION ALL SELECT relname, concat(indisvalid, ARRAY(
            SELECT attname FROM pg_attribute WHERE attrelid = oid AND NOT attisdropped ORDER BY 1))
        FROM pg_class LEFT JOIN pg_index ON indexrelid = oid WHERE relname ~ '^concord_'""",
}
RECORDS = "SELECT app, name FROM django_migrations WHERE app LIKE 'coordination%'"


class Killed(BaseException):
    pass


def snapshot(connection):
    connection.ensure_connection()
    queries = (SCHEMA[connection.vendor], RECORDS)
    return [sorted(connection.connection.execute(sql).fetchall()) for sql in queries]


def kill_after_next_commit(connection):
    """A kill rolls the open transaction back, so only the commits leave different states."""
    before = snapshot(connection)
    raw = connection.connection

    def wrapper(execute, *arguments):
        if connection.vendor == "sqlite":
            is_idle = not raw.in_transaction
        else:
            is_idle = raw.info.transaction_status == TransactionStatus.IDLE
        if is_idle and snapshot(connection) != before:
            raise Killed
        return execute(*arguments)

    return connection.execute_wrapper(wrapper)


def run_with_kills(executor, migration, state, *, backwards):
    run = executor.unapply_migration if backwards else executor.apply_migration
    while (("coordination", migration.name) in executor.recorder.applied_migrations()) == backwards:
        with suppress(Killed), kill_after_next_commit(executor.connection):
            run(state.clone(), migration)
        executor.connection.close()


@pytest.fixture(params=["default", LITE])
def database(request, tmp_path, _django_db_helper):
    with sqlite(tmp_path) if request.param == LITE else replaced_database("default"):
        yield connections[request.param]


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("first", ["0001", "0069"])
def test_migrate_killed_after_each_commit_reaches_the_same_schema(database, first, monkeypatch):
    monkeypatch.setattr(_index_builds, "SMALL_TABLE_BYTES", -1)
    executor = MigrationExecutor(database)
    latest = executor.loader.graph.leaf_nodes("coordination")
    executor.migrate(latest)
    expected = snapshot(database)
    state = executor._create_project_state()
    _ = state.apps
    steps = []
    for migration, _ in executor.migration_plan(latest, clean_start=True):
        if migration.name >= first:
            steps.append((migration, state))
        state = migration.mutate_state(state)

    for migration, state in reversed(steps):
        run_with_kills(executor, migration, state, backwards=True)
    for migration, state in steps:
        run_with_kills(executor, migration, state, backwards=False)

    assert snapshot(database) == expected
