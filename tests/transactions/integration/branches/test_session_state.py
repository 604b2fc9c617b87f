"""A body may change its session's role and settings; its branch can still be finished."""

import pytest
from django.db import connections

from coordination import TCC, distributed_transaction, participant
from coordination.exceptions import TransactionAborted
from coordination.transactions.stores.tables import Transaction
from tests.support.databases import ALIASES, WITH_LEDGERS
from tests.support.transactions import ledger

pytestmark = WITH_LEDGERS

# The owner of a database is a member of this role, which has no rights on Concord's tables.
ROLE = "pg_database_owner"
STATE = "SELECT current_user, current_setting('search_path'), current_setting('synchronous_commit')"
RECORD_SESSION = """
CREATE FUNCTION record_session() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO public.ledger VALUES (9, (current_setting(TG_ARGV[0]) = TG_ARGV[1])::int);
    RETURN NULL;
END $$"""
FORMS = {
    "prepare": ("test.session.xa.bank_a", "test.home.add"),
    "one_phase": ("test.session.xa.bank_a", None),
    "last_agent": ("test.session.xa.default", "test.b.add"),
    "prepare_at_coordinator": ("test.session.xa.default", "test.home.nothing"),
    "tcc": ("test.session.tcc.bank_a", "test.home.add"),
}


def change_session(using, sql):
    ledger.execute(using, "UPDATE ledger SET amount = amount + 1 WHERE id = 1")
    ledger.execute(using, sql)


@participant("test.session.xa.bank_a", using="bank_a")
def in_bank(ctx, sql):
    change_session("bank_a", sql)


@participant("test.session.xa.default")
def at_coordinator(ctx, sql):
    change_session("default", sql)


@participant("test.home.nothing")
def nothing(ctx, cents):
    pass


class Reservation(TCC):
    name = "test.session.tcc.bank_a"
    using = "bank_a"
    external = False

    def reserve(self, ctx, sql):
        change_session(self.using, sql)

    def confirm(self, ctx, sql):
        ledger.execute(self.using, sql)

    cancel = confirm


@pytest.fixture(params=FORMS)
def form(request, ledgers):
    yield FORMS[request.param]
    connections.close_all()
    for using in ALIASES:
        ledger.execute(using, "DROP FUNCTION IF EXISTS record_session CASCADE")


def database_of(form):
    return form[0].rpartition(".")[2]


def run(form, sql):
    with distributed_transaction("session", deadline=5) as tx:
        tx.enlist(form[0], sql=sql)
        if form[1] is not None:
            tx.enlist(form[1], cents=1)
    return tx


@pytest.mark.parametrize(
    "sql",
    [
        f"SET LOCAL ROLE {ROLE}",
        f"SET ROLE {ROLE}",
        "SET LOCAL search_path = nowhere",
        "SET search_path = nowhere",
        "SET synchronous_commit = off",
        "SET CONSTRAINTS ALL DEFERRED",
    ],
)
def test_branch_commits_and_session_is_restored(form, sql):
    using = database_of(form)
    before = ledger.execute(using, STATE)

    tx = run(form, sql)

    assert ledger.execute(using, STATE) == before
    assert (ledger.amount(using), ledger.prepared(using)) == (101, [])
    assert Transaction.objects.get(gid=tx.gid).ended_at is not None


def test_deferred_trigger_runs_with_the_role_of_the_body(form):
    using = database_of(form)
    ledger.execute(using, RECORD_SESSION)
    ledger.execute(using, f"GRANT ALL ON ledger TO {ROLE}")
    ledger.execute(
        using,
        "CREATE CONSTRAINT TRIGGER recorded AFTER UPDATE ON ledger INITIALLY DEFERRED "
        f"FOR EACH ROW EXECUTE FUNCTION record_session('role', '{ROLE}')",
    )

    run(form, f"SET LOCAL ROLE {ROLE}")

    assert ledger.execute(using, "SELECT amount FROM ledger WHERE id = 9") == [(1,)]


@pytest.mark.parametrize("form", ["one_phase", "last_agent"], indirect=True)
def test_deciding_commit_is_flushed_although_the_body_turned_that_off(form):
    using = database_of(form)
    ledger.execute(using, RECORD_SESSION)
    ledger.execute(
        using,
        "CREATE CONSTRAINT TRIGGER recorded AFTER INSERT ON concord_witness "
        "FOR EACH ROW EXECUTE FUNCTION record_session('synchronous_commit', 'on')",
    )

    run(form, "SET LOCAL synchronous_commit = off")

    assert ledger.execute(using, "SELECT amount FROM ledger WHERE id = 9") == [(1,)]


@pytest.mark.parametrize("form", ["one_phase", "last_agent"], indirect=True)
@pytest.mark.parametrize(
    ("of_session", "of_body", "expected"),
    [
        ("on", "remote_apply", "remote_apply"),
        ("remote_apply", "off", "remote_apply"),
        ("local", "local", "local"),
    ],
)
def test_only_off_is_overridden_and_the_stronger_setting_wins(form, of_session, of_body, expected):
    using = database_of(form)
    ledger.execute(using, RECORD_SESSION)
    ledger.execute(
        using,
        "CREATE CONSTRAINT TRIGGER recorded AFTER INSERT ON concord_witness "
        f"FOR EACH ROW EXECUTE FUNCTION record_session('synchronous_commit', '{expected}')",
    )
    ledger.execute(using, f"SET synchronous_commit = {of_session}")

    run(form, f"SET LOCAL synchronous_commit = {of_body}")

    assert ledger.execute(using, "SELECT amount FROM ledger WHERE id = 9") == [(1,)]
    assert ledger.execute(using, "SHOW synchronous_commit") == [(of_session,)]


@pytest.mark.parametrize("form", ["prepare", "one_phase", "last_agent"], indirect=True)
def test_body_that_writes_and_then_turns_read_only_is_refused_with_the_reason(form):
    with pytest.raises(TransactionAborted, match="read-only transaction"):
        run(form, "SET TRANSACTION READ ONLY")

    assert [ledger.amount(using) for using in ALIASES] == [100, 100, 100]


@pytest.mark.parametrize("form", ["prepare"], indirect=True)
def test_temporary_table_beside_a_last_agent_is_refused_with_the_reason(form):
    with pytest.raises(TransactionAborted, match="temporary objects"):
        run(form, "CREATE TEMPORARY TABLE scratch (n int)")

    assert [ledger.amount(using) for using in ALIASES] == [100, 100, 100]
