"""With `synchronous_commit = off`, each commit that the protocol relies on survives a crash.

The server's WAL writer sleeps for ten seconds, so a crash loses an asynchronous commit. Each case
has its own crash, because any later synchronous commit would flush the earlier ones.
"""

from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from itertools import cycle

import pytest
from django.db import connections

from coordination import TCC, counter, distributed_transaction, lock, participant, queue
from coordination.consensus.api import register
from coordination.transactions.branches import one_phase, precommit, tcc, witness_rows, xa
from coordination.transactions.core.types import (
    BranchBallot,
    BranchWork,
    Form,
    Mode,
    Outcome,
    Protocol,
    Vote,
)
from coordination.transactions.participants.registry import lookup
from tests.support.databases import ALIASES, empty
from tests.support.transactions import rows
from tests.support.transactions.ledger import execute
from tests.support.transactions.private_server import NAMES, connected_to, migrated_pair, reconnect
from tests.support.waiting import until

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

YES = [BranchBallot(seq=1, vote=Vote.YES)]
NOTE = "INSERT INTO note VALUES (1)"
NOTES = "SELECT count(*) FROM note"
OFF = "synchronous_commit = off"
SOURCES = ["options", "role", "database", "server", "set"]


@participant("test.async.default")
def at_coordinator(ctx):
    execute("default", f"{NOTE}; SET LOCAL {OFF}")


@participant("test.async.bank_a", using="bank_a")
def in_bank(ctx):
    execute("bank_a", f"{NOTE}; SET LOCAL {OFF}")


@participant("test.async.nothing", using="bank_a")
def nothing(ctx):
    pass


class Reservation(TCC):
    name = "test.async.tcc"
    using = "bank_a"
    external = False

    def reserve(self, ctx):
        execute(self.using, f"{NOTE}; SET LOCAL {OFF}")

    confirm = reserve

    def cancel(self, ctx):
        execute(self.using, NOTE)


@pytest.fixture(scope="module")
def servers(django_db_setup, django_db_blocker):
    setup = "SET ROLE concord; CREATE TABLE note (id int)"
    with django_db_blocker.unblock(), migrated_pair(setup) as servers:
        servers.primary.set("wal_writer_delay", "10s")
        servers.primary.set("bgwriter_delay", "10s")
        servers.primary.set("autovacuum", "off")
        yield servers


@pytest.fixture
def server(servers, _django_db_helper, settings):
    store = {"BACKEND": "database", "OPTIONS": {"DEADLINE": 30}}
    settings.COORDINATION = {"NODE": "test", "STORES": {"database": store}, "DEFAULT": "database"}
    primary = servers.primary
    with connected_to(servers):
        yield primary
        primary.ask("ALTER ROLE concord RESET ALL")
        set_on_server(primary, "on")
        for using, name in NAMES.items():
            primary.ask(f"ALTER DATABASE {name} RESET ALL")
            execute(using, "DELETE FROM note; DELETE FROM concord_witness")
        execute("bank_a", "DELETE FROM concord_barrier")
        empty("default")


def set_on_server(server, value):
    server.set("synchronous_commit", value)
    until(lambda: server.ask("SHOW synchronous_commit") == [(value,)])


def turn_off(server, source):
    if source == "role":
        server.ask(f"ALTER ROLE concord SET {OFF}")
    if source == "server":
        set_on_server(server, "off")
    for using, name in NAMES.items():
        entry = connections[using].settings_dict
        if source == "database":
            server.ask(f"ALTER DATABASE {name} SET {OFF}")
        if source == "options":
            entry["OPTIONS"] = entry["OPTIONS"] | {"options": "-c synchronous_commit=off"}
    reconnect()
    if source == "set":
        for using in NAMES:
            execute(using, f"SET {OFF}")


def crash(server):
    server.kill()
    reconnect()
    server.start()


def work(name="test.async.bank_a", mode=Mode.XA, form=Form.PREPARE):
    return BranchWork(
        gid="bank-00000001-0000000000000001",
        seq=1,
        participant=name,
        using="bank_a",
        mode=mode,
        form=form,
        remaining_ms=30_000,
    )


# Each commit returns a function that reads what it wrote.


def begin():
    gid = rows.begun()
    return lambda: rows.store().status(gid) is not None


def enlist():
    gid = rows.begun()
    nested = {"participant": "test.rows.2", "node": "rows", "using": "bank_a", "mode": "xa"}
    rows.store().enlist(gid, 1, [nested | {"args": {}}], max_branches=9, by=rows.BY)
    return lambda: rows.row(gid).pending == 2


def deciding_vote():
    gid = rows.begun()
    rows.store().vote(gid, YES, by=rows.BY)
    return lambda: rows.row(gid).outcome == Outcome.COMMITTED


def saga_vote():
    gid = rows.new_gid()
    rows.store().begin(replace(rows.new(gid, [Form.PREPARE, Form.PIVOT]), protocol=Protocol.SAGA))
    rows.store().vote(gid, YES, by=rows.BY)
    return lambda: rows.row(gid).pending == 1


def batch_of_votes():
    decided = rows.begun()
    undecided = rows.begun(Form.PREPARE, Form.PREPARE)
    rows.store().vote_many({decided: YES, undecided: YES}, by=rows.BY)
    return lambda: rows.row(decided).outcome == Outcome.COMMITTED


def decision():
    gid = rows.begun()
    rows.store().decide(gid, Outcome.ABORTED, reason="cancelled", by=rows.BY)
    return lambda: rows.row(gid).outcome == Outcome.ABORTED


def last_agent():
    with distributed_transaction("async", deadline=30) as tx:
        tx.enlist("test.async.nothing")
        tx.enlist("test.async.default")
    return lambda: execute("default", NOTES) == [(1,)] and rows.row(tx.gid).outcome == "committed"


def single_branch():
    one_phase.prepare(work(form=Form.ONE_PHASE), lookup("test.async.bank_a"))
    return lambda: execute("bank_a", NOTES) == [(1,)]


def tombstone():
    witness_rows.write_tombstone("bank_a", work().branch_gid)
    return lambda: witness_rows.read("bank_a", work().branch_gid) == witness_rows.TOMBSTONE


def wait_for_standbys():
    execute("bank_a", NOTE)
    witness_rows.wait_for_standbys("bank_a")
    return lambda: execute("bank_a", NOTES) == [(1,)]


def precommit_row():
    precommit.record([work()])
    return lambda: precommit.is_recorded("bank_a", work().branch_gid)


def reserve():
    tcc.prepare(work(Reservation.name, Mode.TCC), lookup(Reservation.name))
    return lambda: execute("bank_a", NOTES) == [(1,)]


def confirm(outcome=Outcome.COMMITTED):
    reserve()
    tcc.finish(work(Reservation.name, Mode.TCC), outcome, lookup(Reservation.name))
    return lambda: execute("bank_a", NOTES) == [(2,)]


def cancel():
    return confirm(Outcome.ABORTED)


def blocked_reserve():
    tcc.abort_unless_reserved(work(Reservation.name, Mode.TCC), "too late", None)
    return lambda: execute("bank_a", "SELECT reason FROM concord_barrier") == [("cancel",)]


def register_value():
    register("leader").decide("a")
    return lambda: register("leader").decide("b") == "a"


def fencing_token():
    with lock("report") as grant:
        token = grant.token
    return lambda: execute("default", "SELECT token FROM concord_lock") == [(token,)]


def counter_change():
    counter("visits").add(5)
    return lambda: counter("visits").get() == 5


def message():
    queue("emails").publish({"order": 7})
    return lambda: len(queue("emails").peek()) == 1


COMMITS = [
    begin,
    enlist,
    deciding_vote,
    saga_vote,
    batch_of_votes,
    decision,
    last_agent,
    single_branch,
    tombstone,
    wait_for_standbys,
    precommit_row,
    reserve,
    confirm,
    cancel,
    blocked_reserve,
    register_value,
    fencing_token,
    counter_change,
    message,
]


def cases():
    """Give each commit one source of the setting in turn, and the others in a soak."""
    for commit, usual in zip(COMMITS, cycle(SOURCES)):
        for source in SOURCES:
            yield pytest.param(commit, source, marks=[] if source == usual else pytest.mark.soak)


@pytest.mark.cases(ci=3)
@pytest.mark.parametrize(("commit", "source"), list(cases()))
def test_commit_survives_a_crash_and_leaves_the_setting_alone(server, commit, source):
    turn_off(server, source)

    is_stored = commit()
    settings = [execute(using, "SHOW synchronous_commit") for using in NAMES]
    crash(server)

    assert is_stored()
    assert settings == [[("off",)]] * 2


def test_own_session_stays_durable_when_the_server_is_reloaded(server):
    counter("visits").get()
    set_on_server(server, "off")

    is_stored = counter_change()
    crash(server)

    assert is_stored()


def test_commit_prepared_waits_for_the_synchronous_standby(server):
    turn_off(server, "role")
    xa.prepare(work(), lookup("test.async.bank_a"))

    def finish():
        try:
            return xa.finish(work(), Outcome.COMMITTED)
        finally:
            connections.close_all()

    def requires_standby():
        return server.ask("SHOW synchronous_standby_names") == [("absent",)]

    waiting = "SELECT 1 FROM pg_stat_activity WHERE wait_event = 'SyncRep'"
    with ThreadPoolExecutor(1) as pool:
        try:
            server.set("synchronous_standby_names", "absent")
            until(requires_standby)
            server.ask("CHECKPOINT")  # the checkpointer is the process that applies that setting
            finished = pool.submit(finish)
            until(lambda: finished.done() or server.ask(waiting))
            has_waited = not finished.done()
        finally:
            server.set("synchronous_standby_names", "")

    assert has_waited
    assert finished.result().actual == "committed"
    assert execute("bank_a", "SELECT kind FROM concord_witness") == [("W",)]
