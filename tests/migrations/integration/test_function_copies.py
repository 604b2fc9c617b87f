"""The readable copies define exactly the functions that the migrations install."""

import os
import re
import subprocess
import sys
from collections import defaultdict
from difflib import unified_diff
from pathlib import Path
from urllib.parse import urlsplit

import psycopg
import pytest

from config import sql_functions
from tests.support.scratch_databases import scratch_database
from tests.support.sql_tokens import normalized_lines

ROOT = Path(__file__).resolve().parents[3]
COPIES = {
    path.relative_to(ROOT).as_posix(): path.read_text() for path in sql_functions.function_files()
}
DEFINITIONS = """
SELECT proname, pg_get_functiondef(oid), prosrc FROM pg_proc
WHERE pronamespace = %s::regnamespace ORDER BY proname, pg_get_function_identity_arguments(oid)"""
ADVICE = """
The copies (+) differ from a migrated database (-). If a migration changed a function, make the
same change in its copy. If you changed a copy, add a migration that installs the change. Never edit
a released migration. CREATE OR REPLACE resets the SET clauses that it does not repeat.
See "PostgreSQL functions" in coordination/migrations/README.md."""


@pytest.fixture(scope="module")
def migrated():
    """Yield a connection to a new database, because other tests reverse and repeat migrations."""
    server = os.environ["DATABASE_URL"]
    with scratch_database(server, f"function_copies_{os.getpid()}") as database:
        url = urlsplit(server)._replace(path=f"/{database['NAME']}").geturl()
        migrate = [sys.executable, "manage.py", "migrate", "coordination", "--skip-checks", "-v0"]
        subprocess.run(migrate, cwd=ROOT, env=os.environ | {"DATABASE_URL": url}, check=True)
        with psycopg.connect(url, autocommit=True) as connection:
            yield connection


def definitions(connection, schema):
    """Return the lines of each function in a schema, by name. Overloads are concatenated."""
    found = defaultdict(list)
    for name, definition, body in connection.execute(DEFINITIONS, [schema]):
        header = definition.replace(body, "").replace(f"FUNCTION {schema}.", "FUNCTION ", 1)
        found[name] += [*header.splitlines(), *normalized_lines(body)]
    return found


def differences(connection, copies):
    """Load the files `copies` into an empty schema, and describe each difference."""
    installed, copied, paths = definitions(connection, "public"), {}, {}
    with connection.transaction(force_rollback=True):
        connection.execute("CREATE SCHEMA copies; SET LOCAL search_path = copies, public")
        for path, text in copies.items():
            try:
                connection.execute(re.sub(r"(?im)^\s*CREATE\s+OR\s+REPLACE\b", "\nCREATE", text))
            except psycopg.errors.DuplicateFunction as error:
                return [f"{path}: {error}. Keep one copy."]
            copied = definitions(connection, "copies")
            paths = dict.fromkeys(copied, path) | paths
    return [
        diff(name, installed[name], copied[name], paths.get(name, "no copy"))
        for name in sorted({*installed, *copied})
        if installed[name] != copied[name]
    ]


def diff(name, installed, copied, path):
    source = "the migrations" if installed else "no migration"
    labels = f"{name} in {source}", f"{name} in {path}"
    return "\n".join(unified_diff(installed, copied, *labels, lineterm=""))


def test_copies_equal_the_migrated_functions(migrated):
    if found := differences(migrated, COPIES):
        pytest.fail("\n\n".join(found) + "\n" + ADVICE, pytrace=False)


def test_generated_file_has_the_whole_definitions(migrated, capsys):
    sql_functions.main(list(sql_functions.current_definitions()))

    assert differences(migrated, {"generated.sql": capsys.readouterr().out}) == []


def test_no_file_is_generated_for_an_unknown_function(capsys):
    with pytest.raises(SystemExit):
        sql_functions.main(["concord_queue_append", "concord_queue_apend"])

    printed = capsys.readouterr()
    assert printed.out == ""
    assert "concord_queue_apend" in printed.err


def test_every_function_has_a_comment():
    uncommented = re.compile(r"^(?!--).*\nCREATE OR REPLACE FUNCTION (\w+)", re.MULTILINE)

    assert [name for text in COPIES.values() for name in uncommented.findall(text)] == []


EXAMPLE = """
CREATE OR REPLACE FUNCTION example(p_limit int DEFAULT 1) RETURNS text
LANGUAGE plpgsql STABLE SET jit = off AS $$
BEGIN
    -- the caller's limit
    RETURN p_limit + 1 || 'a -- b' || E'\\' -- c' || $x$ -- d$x$;
END $$;"""


@pytest.fixture
def differences_from_example(migrated):
    """Install EXAMPLE, and yield a function that reports how a copy of it differs."""
    with migrated.transaction(force_rollback=True):
        migrated.execute(EXAMPLE)
        yield lambda copy: [
            each for each in differences(migrated, COPIES | {"new.sql": copy}) if "example" in each
        ]


@pytest.mark.cases(ci=4)
@pytest.mark.parametrize(
    ("old", "new"),
    [
        pytest.param(EXAMPLE, "-- nothing", id="missing"),
        pytest.param(EXAMPLE, EXAMPLE + EXAMPLE.replace("example", "example_2"), id="extra"),
        pytest.param(EXAMPLE, EXAMPLE + EXAMPLE.replace(" int ", " bigint "), id="overload"),
        pytest.param(EXAMPLE, EXAMPLE * 2, id="duplicate"),
        pytest.param("+ 1", "+ 2", id="body"),
        pytest.param("limit\n    RETURN", "limit RETURN", id="code that became a comment"),
        pytest.param("'a -- b'", "'a  -- b'", id="whitespace in a string"),
        pytest.param("-- b", "-- B", id="dashes in a string"),
        pytest.param("-- c", "-- C", id="dashes in an escape string"),
        pytest.param("-- d", "-- D", id="dashes in a dollar-quoted string"),
        pytest.param(" int ", " bigint ", id="signature"),
        pytest.param("DEFAULT 1", "DEFAULT 2", id="default"),
        pytest.param("RETURNS text", "RETURNS name", id="return type"),
        pytest.param("STABLE", "VOLATILE", id="volatility"),
        pytest.param("STABLE", "STABLE SECURITY DEFINER", id="security"),
        pytest.param("jit = off", "jit = on", id="changed setting"),
        pytest.param("SET jit = off", "", id="missing setting"),
    ],
)
def test_comparison_detects(differences_from_example, old, new):
    assert len(differences_from_example(EXAMPLE.replace(old, new))) == 1


def test_comparison_ignores_comments_and_whitespace(differences_from_example):
    copy = EXAMPLE.replace("the caller's", "a").replace(" + 1 ", "+1 /* it's one */\n")

    assert differences_from_example(copy) == []
