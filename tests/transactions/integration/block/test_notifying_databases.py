"""A database whose transaction has notified commits first. Any other keeps Django's order."""

import django.db
import pytest
from django.db import connections

from coordination import distributed_atomic
from coordination.transactions.block import notifier_search, prepare_obstacles
from coordination.transactions.block.decided_commit import DecidedCommit
from coordination.transactions.block.inspection import STATEMENTS_MAX
from tests.support.transactions.block.writes import add, elsewhere, four_ledgers, visible
from tests.support.transactions.ledger import execute

__all__ = ["four_ledgers"]
pytestmark = [
    pytest.mark.django_db(transaction=True, databases="__all__"),
    pytest.mark.cases(oldest="all"),
]

BOTH = NAMED, OTHER = ("default", "bank_a")
PING = "length(pg_notify('jobs', '')::text)"


def function(name, body, *, returns="int"):
    return (
        f"CREATE OR REPLACE FUNCTION {name}() RETURNS {returns} LANGUAGE plpgsql "
        f"AS $body$ BEGIN {body}; RETURN NULL; END $body$;"
    )


def trigger(table, body, *, when="INSERT", each="ROW"):
    return (
        f"{function(f'on_{table}', body, returns='trigger')} CREATE TRIGGER fires AFTER {when} "
        f"ON {table} FOR EACH {each} EXECUTE FUNCTION on_{table}();"
    )


WAKE = function("wake", "NOTIFY jobs")
JOB = "CREATE TABLE job (id int);"
RULE = f"{JOB} CREATE RULE wakes AS ON INSERT TO job DO ALSO NOTIFY jobs;"
VIEW = f"CREATE VIEW pings AS SELECT {PING} AS ping;"
INSERT = "INSERT INTO job (id) VALUES (1)"
PARTITIONS = """CREATE TABLE job (id int) PARTITION BY LIST (id);
    CREATE TABLE first PARTITION OF job FOR VALUES IN (1);
    CREATE TABLE second PARTITION OF job FOR VALUES IN (2);"""

# Each case has the objects to create, and the block's statement.
NOTIFYING = {
    "rule": (RULE, INSERT),
    "rule with a call": (
        f"{WAKE} {JOB} CREATE RULE wakes AS ON INSERT TO job DO ALSO SELECT wake()",
        INSERT,
    ),
    "view": (VIEW, "SELECT * FROM pings"),
    "view on a view with a call": (
        f"{WAKE} CREATE VIEW a AS SELECT wake(); CREATE VIEW b AS TABLE a",
        "SELECT * FROM b",
    ),
    "refreshed view": (
        f"CREATE MATERIALIZED VIEW pings AS SELECT {PING} WITH NO DATA",
        "REFRESH MATERIALIZED VIEW pings",
    ),
    "default": (f"CREATE TABLE job (id int, ping int DEFAULT {PING})", INSERT),
    "default with calls": (
        (
            f"{WAKE} {function('relay', 'PERFORM wake ()')} "
            "CREATE TABLE job (id int, ping int DEFAULT relay())"
        ),
        INSERT,
    ),
    "atomic function": (
        f"CREATE FUNCTION ping() RETURNS int BEGIN ATOMIC SELECT {PING}; END",
        "SELECT ping()",
    ),
    "both kinds of function": (
        (
            f"{WAKE} CREATE FUNCTION relay() RETURNS int RETURN wake(); "
            f"{function('outermost', 'PERFORM relay()')}"
        ),
        "SELECT notifying.OUTERMOST()",
    ),
    "default of an argument": (
        f"CREATE FUNCTION ping(a int DEFAULT {PING}) RETURNS int AS 'SELECT a' LANGUAGE sql",
        "SELECT ping()",
    ),
    "procedure": ("CREATE PROCEDURE ping() AS 'NOTIFY jobs' LANGUAGE sql", "CALL ping()"),
    "quoted name": (
        function('"Wake (all)"', "NOTIFY jobs") + function("relay", 'PERFORM "Wake (all)"()'),
        'SELECT "relay"()',
    ),
    "dynamic statement": (
        function("ping", "EXECUTE format('NOTIFY %I', 'jobs')"),
        "SELECT ping()",
    ),
    "trigger that writes to a table with a rule": (
        f"{RULE} CREATE TABLE sale (id int); {trigger('sale', INSERT)}",
        "INSERT INTO sale VALUES (1)",
    ),
    "condition of a trigger": (
        f"{JOB} {trigger('job', 'NULL', each=f'ROW WHEN ({PING} = 0)')}",
        INSERT,
    ),
    "truncation": (
        JOB + trigger("job", "NOTIFY jobs", when="TRUNCATE", each="STATEMENT"),
        "TRUNCATE job",
    ),
    "partition": (PARTITIONS + trigger("first", "NOTIFY jobs"), INSERT),
    "check": (f"CREATE TABLE job (id int CHECK ({PING} = 0))", INSERT),
    "policy": (
        f"""{JOB} {INSERT}; CREATE POLICY wakes ON job USING ({PING} = 0);
        ALTER TABLE job ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY""",
        "SELECT * FROM job",
    ),
    "check of a domain": (
        (
            f"{WAKE} CREATE DOMAIN a int CHECK (wake() IS NULL); CREATE DOMAIN b a; "
            "CREATE TABLE job (id b)"
        ),
        INSERT,
    ),
    "default of a domain": (
        f"CREATE DOMAIN a int DEFAULT {PING}; CREATE TABLE job (id int PRIMARY KEY, ping a)",
        INSERT,
    ),
    "anonymous block": (WAKE, "DO $$ BEGIN PERFORM wake(); END $$"),
    "comments around it": ("", "/* it's */ NOTIFY -- who?\n jobs"),
}
SILENT = {
    "line comment": ("", "SELECT 1 -- notify jobs"),
    "nested comment": ("", "SELECT 1 /* /* */ ; notify jobs; pg_notify('a', '') */"),
    "string": ("", "SELECT 'notify jobs', $$; listen jobs$$"),
    "column": ("CREATE TABLE job (notify int)", "SELECT notify FROM job"),
    "comment in a trigger": (JOB + trigger("job", "-- notify jobs;\n NULL"), INSERT),
    "string in a trigger": (JOB + trigger("job", "RAISE DEBUG 'notify jobs'"), INSERT),
    "call in a comment": (WAKE + JOB + trigger("job", "/* PERFORM wake(); */ NULL"), INSERT),
    "call in a comment, behind a view": (
        WAKE + function("relay", "/* wake() */ NULL") + "CREATE VIEW a AS SELECT relay()",
        "SELECT * FROM a",
    ),
    "longer name": (
        WAKE + function("awake", "NULL") + function("relay", "PERFORM awake()"),
        "SELECT relay(), awake() AS wake",
    ),
    "string in a view": ("CREATE VIEW a AS SELECT '{NOTIFY :funcid 3036 '", "SELECT * FROM a"),
    "read of a table with a rule": (RULE, "SELECT * FROM job"),
    "read of a stored view": (f"CREATE MATERIALIZED VIEW pings AS SELECT {PING}", "TABLE pings"),
    "disabled rule": (f"{RULE} ALTER TABLE job DISABLE RULE wakes", INSERT),
    "disabled trigger": (
        f"{JOB} {trigger('job', 'NOTIFY jobs')} ALTER TABLE job DISABLE TRIGGER fires",
        INSERT,
    ),
    "other partition": (PARTITIONS + trigger("second", "NOTIFY jobs"), INSERT),
}


def create(using, objects):
    """Replace the objects in the schema `notifying`, which comes first in the search path."""
    execute(
        using,
        "DROP SCHEMA IF EXISTS notifying CASCADE; CREATE SCHEMA notifying; "
        f"SET search_path = notifying, public; {objects}",
    )


@pytest.fixture(autouse=True)
def _clean_catalog(four_ledgers, monkeypatch):
    monkeypatch.setattr(prepare_obstacles, "_searches", {})
    yield
    for using in BOTH:
        execute(using, "RESET ALL; DROP SCHEMA IF EXISTS notifying CASCADE")


@pytest.fixture
def decider_of(monkeypatch):
    """Return a function that commits statements by alias, and returns the deciding database."""
    deciders = []
    commit = DecidedCommit.commit

    def noting(self, *args, **kwargs):
        commit(self, *args, **kwargs)
        deciders.append(self.decider.alias)

    monkeypatch.setattr(DecidedCommit, "commit", noting)

    def run(statements):
        try:
            with distributed_atomic(*BOTH):
                add(*BOTH)
                for using, statement in statements.items():
                    execute(using, statement)
        except django.db.NotSupportedError:
            return "refused"
        return deciders.pop()

    return run


# The cases share one test, because each also shows that a new object is noticed at once.
def test_named_database_decides_if_it_notifies(decider_of):
    deciders = {}
    for case, (objects, statement) in NOTIFYING.items():
        create(NAMED, objects)
        deciders[case] = decider_of({NAMED: statement})

    assert deciders == dict.fromkeys(NOTIFYING, NAMED)
    assert visible(*BOTH) == [100 + len(deciders)] * 2


def test_named_database_commits_last_if_it_only_seems_to_notify(decider_of):
    deciders = {}
    for case, (objects, statement) in SILENT.items():
        create(NAMED, objects)
        deciders[case] = decider_of({NAMED: statement})

    assert deciders == dict.fromkeys(SILENT, OTHER)


def test_named_database_decides_if_the_other_only_seems_to_notify(decider_of):
    deciders = {}
    for case, (objects, statement) in SILENT.items():
        create(OTHER, objects)
        deciders[case] = decider_of({NAMED: "NOTIFY jobs", OTHER: statement})

    assert deciders == dict.fromkeys(SILENT, NAMED)


REPLACED = {
    "function": (function("ping", "NULL"), function("ping", "NOTIFY jobs"), "SELECT ping()"),
    "view": (
        "CREATE VIEW pings AS SELECT 1 AS ping",
        VIEW.replace("CREATE", "CREATE OR REPLACE"),
        "SELECT * FROM pings",
    ),
    "default": (
        "CREATE TABLE job (id int, ping int DEFAULT 1)",
        f"ALTER TABLE job ALTER ping SET DEFAULT {PING}",
        INSERT,
    ),
}


@pytest.mark.parametrize("session", ["own", "other"])
def test_replaced_object_is_noticed(session, decider_of):
    for objects, replacement, statement in REPLACED.values():
        create(NAMED, objects)
        assert decider_of({NAMED: statement}) == OTHER

        if session == "own":
            execute(NAMED, replacement)
        else:  # A session reports its statistics when it ends, or within ten seconds.
            sql = f"SET search_path = notifying; {replacement}; SELECT pg_stat_force_next_flush()"
            elsewhere(lambda sql=sql: execute(NAMED, sql))

        assert decider_of({NAMED: statement}) == NAMED


def test_call_among_many_statements_is_noticed_by_the_first_search():
    create(NAMED, WAKE)

    with distributed_atomic(*BOTH):
        execute(NAMED, "SELECT wake()")
        for number in range(STATEMENTS_MAX):
            execute(NAMED, f"SELECT {number}")
        add(*BOTH)

    assert visible(*BOTH) == [101, 101]


def test_write_that_a_savepoint_rolled_back_keeps_the_order(decider_of):
    create(NAMED, RULE)

    assert decider_of({NAMED: f"SAVEPOINT a; {INSERT}; ROLLBACK TO a"}) == OTHER


@pytest.fixture
def searches(monkeypatch):
    """Return a list that receives the alias of each search of a catalog."""
    aliases = []
    search = notifier_search.search
    monkeypatch.setattr(
        notifier_search,
        "search",
        lambda connection: aliases.append(connection.alias) or search(connection),
    )
    return aliases


def test_unchanged_catalog_is_searched_once(decider_of, searches):
    for _ in range(3):
        decider_of({})

    assert searches == [NAMED]


def test_catalog_that_keeps_changing_is_searched_within_a_budget(decider_of, searches, monkeypatch):
    monkeypatch.setattr(prepare_obstacles, "SEARCH_BUDGET_S", 0)
    for _ in range(3):
        create(NAMED, "CREATE TABLE job (id serial PRIMARY KEY)")
        decider_of({})

    assert searches == [NAMED]


def test_notification_that_no_search_can_see_names_the_setting():
    with (
        pytest.raises(django.db.NotSupportedError, match="NEVER_PREPARE"),
        distributed_atomic(*BOTH),
    ):
        add(*BOTH)
        connections[NAMED].connection.execute("NOTIFY jobs")

    assert visible(*BOTH) == [100, 100]
