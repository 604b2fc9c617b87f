"""Detecting whether an SQL statement writes."""

import pytest

from coordination.kernel import sql_write_detection


@pytest.mark.parametrize(
    "text",
    [
        "INSERT INTO a VALUES (1)",
        " \n(update a SET b = 1)",
        "/* of a middleware */ UPDATE a SET b = 'SELECT'",
        "-- told by nobody\nDELETE FROM a",
        "WITH gone AS (DELETE FROM a RETURNING *) SELECT * FROM gone",
        "WITH b AS (SELECT 1) UPDATE a SET c = 1",
        'SELECT "a"."id" FROM "a" FOR UPDATE OF "a" SKIP LOCKED',
        "SELECT * FROM a FOR NO KEY UPDATE",
        "SELECT * FROM a FOR KEY SHARE",
        "SELECT 1; TRUNCATE a",
        "LOCK TABLE a",
        "NOBODY KNOWS this",
    ],
)
def test_statement_that_changes_or_locks_rows_is_a_write(text: str) -> None:
    assert sql_write_detection.writes(text)


@pytest.mark.parametrize(
    "text",
    [
        'SELECT "a"."update" FROM "a" WHERE b = \'; DELETE FROM a\'',
        "select a.update, a.share from a -- for update",
        "(SELECT 1) UNION (SELECT 2);",
        "WITH a AS (SELECT 1) SELECT * FROM a",
        'SAVEPOINT "s1"',
        'RELEASE SAVEPOINT "s1"',
        "SET LOCAL statement_timeout = 5",
        "",
    ],
)
def test_read_only_statement_is_not_a_write(text: str) -> None:
    assert not sql_write_detection.writes(text)
