"""Detecting whether an SQL statement writes."""

import pytest

from coordination.kernel import sql_write_detection
from coordination.transactions.branches.lock_holders import LockHolder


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
        r"WITH a AS (SELECT E'it\'s') UPDATE t SET a = 'x'",
        "SELECT * INTO b FROM a",
        "EXPLAIN ANALYZE CREATE TABLE b AS SELECT 1",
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


@pytest.mark.parametrize(
    ("vendor", "text", "is_write"),
    [
        ("mysql", r"WITH a AS (SELECT 'it\'s') UPDATE t SET a = 'x'", True),
        ("mysql", "SELECT `$$` FROM a /* /* */ FOR UPDATE", True),
        ("mysql", "SELECT 1--1 FROM a FOR UPDATE", True),
        ("mysql", "SELECT `it's` FROM a /*! FOR UPDATE */", True),
        ("mysql", 'SELECT `update`, "\\"; DROP" INTO @a, @b FROM a # FOR UPDATE', False),
        ("sqlite", r"WITH [it's] AS (SELECT '\') UPDATE t SET a = 'x'", True),
        ("sqlite", "SELECT $a$ /* /* */; DROP TABLE t", True),
        ("sqlite", "SELECT [update], `update` FROM a", False),
    ],
)
def test_each_vendor_has_its_own_quotes_and_comments(vendor, text, is_write):
    assert sql_write_detection.writes(text, vendor) is is_write


def test_query_of_a_lock_holder_shows_no_value():
    query = r"""UPDATE "t1" /* a /* b */ c */ SET a = E'it\'s', b = $x$d$x$, c = 4.2, d = 'cut"""
    holder = LockHolder("", "", 1, "", "", "", "", None, query)

    assert holder.query == """UPDATE "t1" SET a = ?, b = ?, c = ?, d = ?"""


@pytest.mark.parametrize(
    ("sql", "tables"),
    [
        ("SELECT \"update\", 'DELETE FROM a' FROM b FOR NO KEY UPDATE", set()),
        ("LOCK a; SET x = 1; COPY (SELECT 1) TO STDOUT", set()),
        ('INSERT INTO "A" VALUES (1) ON CONFLICT (id) DO UPDATE SET x = 1', {"a"}),
        ("INSERT OR IGNORE INTO a SELECT * FROM b; UPDATE OR IGNORE c SET x = 1", {"a", "c"}),
        ('WITH x AS (DELETE FROM ONLY public."a" RETURNING 1) UPDATE b SET y = 1', {"a", "b"}),
        ("MERGE INTO a USING b ON true WHEN MATCHED THEN UPDATE SET x = 1", {"a"}),
        ("COPY (DELETE FROM a RETURNING 1) TO STDOUT", {"a"}),
        ("SELECT 1 INTO a", {"a"}),
        ("COPY a FROM STDIN", {""}),
        ("TRUNCATE a", {""}),
        ("UPDATE a SET x = 1; CALL p()", {"a", ""}),
    ],
)
def test_changed_tables(sql: str, tables: set[str]) -> None:
    assert sql_write_detection.changed_tables(sql) == tables
