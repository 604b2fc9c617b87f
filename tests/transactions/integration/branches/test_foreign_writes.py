"""A write to a foreign table is refused or committed, but never dropped as read-only."""

import pytest
from django.db import NotSupportedError, connections

from coordination import Saga, distributed_transaction, participant
from coordination.connections.django_db.atomic_blocks import drop_uncommitted
from coordination.exceptions import TransactionAborted
from coordination.transactions.branches import saga
from coordination.transactions.core.types import BranchWork, Form, Mode
from coordination.transactions.errors import StepFailed
from coordination.transactions.participants.registry import lookup
from coordination.transactions.stores.tables import Branch
from tests.support.databases import ALIASES
from tests.support.environment import missing
from tests.support.transactions.ledger import execute, prepared
from tests.support.transactions.private_server import NAMES, connected_to, migrated_pair

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

TABLES = """
CREATE EXTENSION postgres_fdw;
GRANT USAGE ON FOREIGN DATA WRAPPER postgres_fdw TO concord;
SET ROLE concord;
CREATE TABLE note (id int);
CREATE TABLE entry (id int PRIMARY KEY DEFERRABLE INITIALLY DEFERRED)"""
FOREIGN_TABLES = """
CREATE SERVER books FOREIGN DATA WRAPPER postgres_fdw
    OPTIONS (host '127.0.0.1', port '{PORT}', dbname 'concord');
CREATE USER MAPPING FOR PUBLIC SERVER books OPTIONS (user '{USER}', password '{PASSWORD}');
CREATE TABLE parted (id int) PARTITION BY RANGE (id);
CREATE TABLE near PARTITION OF parted FOR VALUES FROM (100) TO (200);
CREATE FOREIGN TABLE remote PARTITION OF parted FOR VALUES FROM (0) TO (100)
    SERVER books OPTIONS (table_name 'entry');
CREATE VIEW shown AS SELECT * FROM remote;
CREATE FUNCTION book() RETURNS void LANGUAGE sql AS 'INSERT INTO remote VALUES (2)';
CREATE FUNCTION forward() RETURNS trigger LANGUAGE plpgsql
    AS 'BEGIN PERFORM book(); RETURN NULL; END';
CREATE TABLE inbox (id int);
CREATE TRIGGER forward BEFORE INSERT ON inbox FOR EACH ROW EXECUTE FUNCTION forward()"""
INSERT = "INSERT INTO remote VALUES (2)"
NOTE = "INSERT INTO note VALUES (1)"
WRITES = [
    INSERT,
    f"{NOTE}; {INSERT}",
    "UPDATE remote SET id = 2",
    "DELETE FROM remote",
    "TRUNCATE remote",
    "INSERT INTO parted VALUES (2)",
    "INSERT INTO shown VALUES (2)",
    "INSERT INTO inbox VALUES (2)",
    "SELECT book()",
]
FORMS = {
    "prepare": ("bank_a", "default"),
    "last": ("default", "bank_a"),
    "one_phase": ("bank_a", None),
}
"""The database of the branch that has each form, and that of the other branch."""


@participant("test.foreign.default")
def at_coordinator(ctx, sql):
    execute("default", sql)
    return "done"


@participant("test.foreign.bank_a", using="bank_a")
def in_bank(ctx, sql):
    execute("bank_a", sql)


@participant("test.foreign.last", using="bank_a", mode="last")
def as_last_resource(ctx, sql):
    execute("bank_a", sql)


class Step(Saga):
    name = "test.foreign.step"
    using = "bank_a"
    external = False

    def action(self, ctx, sql):
        execute(self.using, sql)

    def compensate(self, ctx, sql):
        execute(self.using, "DELETE FROM remote WHERE id = 2")


@pytest.fixture(scope="module")
def servers(django_db_setup, django_db_blocker):
    with django_db_blocker.unblock(), migrated_pair("SELECT 1") as servers:
        available = "SELECT 1 FROM pg_available_extensions WHERE name = 'postgres_fdw'"
        if not servers.primary.ask(available):
            missing("postgresql-contrib")
        with connected_to(servers):
            for using, name in NAMES.items():
                servers.primary.ask(TABLES, database=name)
                execute(using, FOREIGN_TABLES.format_map(connections[using].settings_dict))
        yield servers


@pytest.fixture(autouse=True)
def _tables(servers, _django_db_helper):
    with connected_to(servers):
        for using in NAMES:
            execute(using, "DELETE FROM note; DELETE FROM entry; INSERT INTO entry VALUES (1)")
        yield


def run(form, sql):
    using, other = FORMS[form]
    with distributed_transaction("foreign", deadline=30) as tx:
        if other is not None:
            tx.enlist(f"test.foreign.{other}", sql=NOTE)
        tx.enlist(f"test.foreign.{using}", sql=sql)
    return tx


def entries():
    return [row[0] for row in execute("default", "SELECT id FROM entry ORDER BY id")]


def notes():
    return sum(len(execute(using, "SELECT id FROM note")) for using in NAMES)


@pytest.mark.parametrize("sql", WRITES)
@pytest.mark.parametrize("form", FORMS)
def test_write_is_refused_before_anything_commits(form, sql):
    with pytest.raises(TransactionAborted, match=r"foreign table remote .* DATABASES") as caught:
        run(form, sql)

    branch = Branch.objects.get(transaction=caught.value.gid, using=FORMS[form][0])
    assert (branch.form, branch.vote) == (form, "no")
    assert isinstance(caught.value.__cause__, NotSupportedError)
    assert (entries(), notes(), prepared("bank_a")) == ([1], 0, [])


def test_write_is_refused_after_the_participant_was_read_only():
    run("prepare", "SELECT * FROM remote")

    with pytest.raises(TransactionAborted, match="foreign table remote"):
        run("prepare", INSERT)

    assert (entries(), notes()) == ([1], 1)


def test_step_after_the_pivot_fails_instead_of_finishing_as_read_only():
    work = BranchWork(
        gid="bank-00000001-0000000000000001",
        seq=2,
        participant="test.foreign.bank_a",
        using="bank_a",
        mode=Mode.XA,
        form=Form.FORWARD,
        args={"sql": INSERT},
    )

    with pytest.raises(StepFailed, match="foreign table remote"):
        saga.run_forward_step(work, lookup(work.participant))


@pytest.mark.parametrize(
    ("form", "sql"),
    [
        ("prepare", "INSERT INTO parted VALUES (100)"),
        ("prepare", "CREATE FOREIGN TABLE another (id int) SERVER books"),
        ("last", f"SAVEPOINT s; {INSERT}; ROLLBACK TO s"),
        ("last", "INSERT INTO near SELECT id + 100 FROM remote"),
    ],
)
def test_branch_that_leaves_foreign_rows_alone_commits(form, sql):
    run(form, sql)

    assert (entries(), notes()) == ([1], 1)


@pytest.mark.parametrize("name", ["test.foreign.last", "test.foreign.step"])
def test_step_that_is_not_prepared_commits_its_write_or_reports_the_failure(name):
    def book(sql):
        with distributed_transaction("foreign", deadline=30) as tx:
            tx.enlist("test.foreign.default", sql=NOTE)
            tx.enlist(name, sql=sql)

    with pytest.raises(TransactionAborted, match="entry_pkey"):
        book(f"{INSERT}, (2)")
    assert (entries(), notes()) == ([1], 0)

    book(INSERT)
    assert (entries(), notes()) == ([1, 2], 1)


@pytest.mark.parametrize(("sql", "is_write"), [(INSERT, True), ("SELECT * FROM remote", False)])
def test_write_that_a_handler_left_uncommitted_is_noticed(sql, is_write):
    connections["bank_a"].set_autocommit(False)
    execute("bank_a", sql)

    assert drop_uncommitted(connections["bank_a"]) is is_write
