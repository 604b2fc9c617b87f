"""`writes()` agrees with a read-only transaction of PostgreSQL on random statements.

`PROPERTY_SEED` selects other statements.
"""

import os
import random

import pytest
from django.db import InternalError, connection, transaction

from coordination.kernel import sql_write_detection

pytestmark = pytest.mark.django_db

STATEMENTS = 1500
TRAPS = [
    "'",
    '"',
    "\\",
    "\\'",
    "`",
    "$$",
    "$a$",
    "$A$",
    "--",
    "/*",
    "*/",
    ";",
    "\n",
    "\r",
    "e",
    "é",
    " UPDATE t ",
    " DELETE FROM t ",
    " FOR SHARE ",
    " INTO u ",
]
# VALUE and NAME stand for random ones, and each space for a random gap.
SHAPES = [
    "SELECT VALUE AS NAME , VALUE FROM t",
    "WITH NAME AS ( SELECT VALUE ) SELECT VALUE",
    "SELECT VALUE ; ( SELECT VALUE )",
    "VALUES ( VALUE , VALUE )",
    "WITH NAME AS ( SELECT VALUE ) UPDATE t SET a = VALUE",
    "WITH NAME AS ( SELECT VALUE ) INSERT INTO t VALUES ( VALUE )",
    "WITH NAME AS ( SELECT VALUE ) , gone AS ( DELETE FROM t ) SELECT VALUE",
    "SELECT VALUE AS NAME FROM t FOR SHARE OF t LIMIT length ( VALUE )",
    "SELECT VALUE AS NAME FROM t FOR NO KEY UPDATE",
    "SELECT VALUE AS NAME INTO u FROM t WHERE a = VALUE",
    "SELECT VALUE AS NAME ; TRUNCATE t ; SELECT VALUE",
    "EXPLAIN ANALYZE UPDATE t SET a = VALUE",
]


def traps(rng):
    return "".join(rng.choices(TRAPS, k=rng.randint(1, 4)))


def escaped(rng):
    return "'" + traps(rng).replace("\\", "\\\\").replace("'", rng.choice(["\\'", "''"])) + "'"


def value(rng):
    text = traps(rng)
    plain = "'" + text.replace("'", "''") + "'"
    tag = rng.choice(["$$", "$a$", "$é1$"])
    return rng.choice(
        [
            plain,
            f"name{plain}",  # a type whose name ends like the prefix of an escape string
            f"E{escaped(rng)}",
            f"e{escaped(rng)}\n{escaped(rng)}",
            f"{tag}{text} {tag}" if tag not in text else plain,
        ]
    )


def name(rng):
    quoted = '"' + traps(rng).replace('"', '""') + '"'
    return rng.choice([quoted, '"update"', '"into"', "a$$b", "a€$a$", "update$1", "updated"])


def gap(rng):
    text = traps(rng)
    line = text.replace("\n", " ").replace("\r", " ")
    block = text.replace("/*", " ").replace("*/", " ").replace("/", " ")
    comments = [f"--{line}\n", f"--{line}\r", f"/* {block} */", f"/* /* */ {block} */"]
    return rng.choice([" ", " ", "\n", rng.choice(comments)])


def statement(rng):
    makers = {"VALUE": value, "NAME": name}
    words = [makers[word](rng) if word in makers else word for word in rng.choice(SHAPES).split()]
    return "".join(gap(rng) + word for word in words)


def is_refused_as_write(cursor, sql):
    try:
        with transaction.atomic():
            cursor.execute("SET LOCAL transaction_read_only = on")
            cursor.execute(sql)
    except InternalError as error:
        if error.__cause__.sqlstate != "25006":
            raise
        return True
    return False


def test_statement_writes_if_a_read_only_transaction_refuses_it():
    rng = random.Random(os.environ.get("PROPERTY_SEED", "0"))
    statements = [statement(rng) for _ in range(STATEMENTS)]

    with connection.cursor() as cursor:
        cursor.execute("CREATE TABLE t (a text)")
        verdicts = {sql: is_refused_as_write(cursor, sql) for sql in statements}

    assert set(verdicts.values()) == {True, False}
    assert [sql for sql in statements if sql_write_detection.writes(sql) != verdicts[sql]] == []
