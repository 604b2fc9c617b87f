"""A block commits in Django's order, so the named database's locks protect every reader."""

from functools import partial
from types import SimpleNamespace

import pytest
from django.core.handlers.base import BaseHandler
from django.db import OperationalError, connections
from django.db.transaction import atomic

from coordination import distributed_atomic, queue
from coordination.transactions.deciding import recovery, sessions
from tests.support.transactions.block.callers import DECIDED, at_step, kill_at, set_time_limit
from tests.support.transactions.block.writes import (
    add,
    assert_audited,
    elsewhere,
    four_ledgers,
    list_databases,
    unreachable,
    visible,
)
from tests.support.transactions.ledger import ALIASES, amount, execute, prepared
from tests.support.waiting import until

__all__ = ["four_ledgers"]
pytestmark = pytest.mark.django_db(transaction=True, databases="__all__")

BOTH = ("default", "bank_a")


@pytest.fixture(autouse=True)
def _listed(four_ledgers, settings):
    list_databases(settings, *ALIASES)
    set_time_limit(settings, 60)


@pytest.fixture
def last_to_commit(monkeypatch):
    """Return a function that runs work, and returns the databases that its last step commits."""

    def run(work):
        snapshots = []
        at_step(monkeypatch, DECIDED, lambda: snapshots.append(visible(*ALIASES)))
        work()
        balances = zip(ALIASES, snapshots[-1], visible(*ALIASES), strict=True)
        return [alias for alias, before, after in balances if before != after]

    return run


def in_block(block, *aliases):
    return block(partial(add, *aliases))


@atomic
def inner_block_names_bank_a():
    with atomic("bank_a"):
        add("bank_a", "bank_b")


@atomic("bank_a")
def with_message():
    queue("order", using="database").publish("hello")
    add(*ALIASES)


def with_participant():
    with distributed_atomic("default") as tx:
        add("default")
        tx.enlist("test.a.add", cents=1)


WORK = {
    "two": (in_block(atomic(), *BOTH), "default"),
    "three": (in_block(atomic(), *ALIASES), "default"),
    "named": (in_block(atomic("bank_a"), *ALIASES), "bank_a"),
    "explicit": (in_block(distributed_atomic("bank_b", "default", name="x"), *ALIASES), "bank_b"),
    "inner": (inner_block_names_bank_a, "bank_a"),
    "message": (with_message, "default"),
    "participant": (with_participant, "default"),
}


@pytest.mark.guarantee(name="commit-order")
@pytest.mark.cases(quick="all")
@pytest.mark.parametrize(("work", "last"), WORK.values(), ids=WORK)
def test_named_database_commits_last(work, last, last_to_commit):
    assert last_to_commit(work) == [last]


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(("work", "last"), WORK.values(), ids=WORK)
def test_order_holds_through_the_coordinator(work, last, last_to_commit, through_coordinator):
    assert last_to_commit(work) == [last]


def test_last_alias_with_atomic_requests_is_the_outermost(last_to_commit, monkeypatch):
    for alias in BOTH:
        monkeypatch.setitem(connections.settings[alias], "ATOMIC_REQUESTS", value=True)
    view = BaseHandler().make_view_atomic(lambda request: add(*BOTH))

    assert last_to_commit(partial(view, SimpleNamespace())) == ["bank_a"]


@pytest.mark.parametrize(
    "statement",
    [
        "NOTIFY jobs",
        "SELECT pg_notify('jobs', '')",
        "SELECT order_wake_twice()",
        "INSERT INTO order_job VALUES (1)",
        "CREATE TEMPORARY TABLE scratch () ON COMMIT DROP",
    ],
)
def test_named_database_decides_if_it_would_refuse_to_prepare(statement, last_to_commit):
    execute(
        "default",
        """CREATE TABLE order_job (id int);
        CREATE FUNCTION order_wake() RETURNS void AS 'NOTIFY jobs' LANGUAGE sql;
        CREATE FUNCTION order_wake_twice() RETURNS void AS 'SELECT order_wake()' LANGUAGE sql;
        CREATE FUNCTION order_added() RETURNS trigger LANGUAGE plpgsql
            AS 'BEGIN PERFORM order_wake(); RETURN NULL; END';
        CREATE TRIGGER added AFTER INSERT ON order_job EXECUTE FUNCTION order_added()""",
    )

    @atomic
    def work():
        add(*BOTH)
        execute("default", statement)

    try:
        assert last_to_commit(work) == ["bank_a"]
        assert last_to_commit(in_block(atomic(), *BOTH)) == ["default"]
    finally:
        execute("default", "DROP TABLE order_job")
        execute("default", "DROP FUNCTION order_wake, order_wake_twice, order_added")


@pytest.mark.guarantee(name="commit-order")
def test_recovery_keeps_the_order(tmp_path, monkeypatch):
    kill_at(DECIDED, in_block(atomic(), *ALIASES), tmp_path)
    with unreachable("bank_b"):
        assert recovery.recover_database("default", min_age_s=0) == 0
    finished = []
    finish = sessions.Sessions.finish
    monkeypatch.setattr(
        sessions.Sessions,
        "finish",
        lambda self, alias, *args: finished.append(alias) or finish(self, alias, *args),
    )

    recovery.recover_database("default", min_age_s=0)

    assert finished == ["bank_b", "default"]
    assert_audited()


# The first database of a block


@atomic
def read(*aliases):
    return [amount(using) for using in aliases]


@pytest.mark.parametrize("earlier", [(), ("bank_b",)])
def test_retry_after_a_kill_finds_the_decided_commit(earlier, tmp_path):
    kill_at(DECIDED, in_block(atomic(), *BOTH), tmp_path)

    assert read(*earlier, "default")[-1] == 101


def test_first_database_finds_a_decided_commit_with_participants(tmp_path):
    kill_at(DECIDED, with_participant, tmp_path)

    assert read("default") == [101]


def test_block_on_one_database_works_while_the_decider_is_down(tmp_path):
    kill_at(DECIDED, in_block(atomic(), *BOTH), tmp_path)

    with unreachable("bank_a"):
        assert read("default") == [100]


def test_wait_does_not_run_into_the_projects_statement_timeout(tmp_path):
    kill_at(DECIDED, in_block(atomic(), *BOTH), tmp_path)
    execute("default", "SET statement_timeout = 15")
    try:
        with atomic():
            connections["default"].ensure_connection()
            assert visible("default") == [101]
    finally:
        connections["default"].close()


def test_block_finishes_the_commit_of_a_node_with_other_aliases(tmp_path, settings):
    def in_other_node():
        renamed = {"default": "default", "bank_a": "bank_b", "bank_b": "bank_a"}
        names = {alias: connections.settings[alias]["NAME"] for alias in ALIASES}
        for alias in ALIASES:
            connections.settings[alias]["NAME"] = names[renamed[alias]]
        list_databases(settings, *ALIASES, NODE="webhooks")
        in_block(atomic(), "default", "bank_b")()

    kill_at(DECIDED, in_other_node, tmp_path)

    assert read("bank_a", "default") == [101, 101]


def test_turning_to_a_database_is_no_rollback():
    def rollbacks():
        execute("bank_a", "SELECT pg_stat_force_next_flush()")
        count = "SELECT xact_rollback FROM pg_stat_database WHERE datname = current_database()"
        return execute("bank_a", count)[0][0]

    before = rollbacks()
    for _ in range(50):
        read(*BOTH)

    assert rollbacks() - before < 25


# A commit that waits for a database which is down


@atomic
def three_and_a_message():
    add(*ALIASES)
    queue("stuck", using="database").publish("hello")


def test_stuck_commit_stops_only_the_readers_of_its_tables(tmp_path, settings):
    set_time_limit(settings, 2)
    kill_at(DECIDED, three_and_a_message, tmp_path)

    with unreachable("bank_b"):
        with atomic():
            assert amount("bank_a") == 101
            execute("default", "SELECT count(*) FROM auth_user")
            execute("default", "INSERT INTO ledger VALUES (2, 0)")
            queue("other", using="database").publish("hello")
        with pytest.raises(OperationalError, match="'bank_b' is unreachable"):
            read("bank_a", "default")
        assert elsewhere(queue("stuck", using="database").peek) == []

    assert until(partial(read, "bank_a", "default"), retry_on=OperationalError) == [101, 101]


def test_branch_without_messages_overtakes_only_when_a_block_needs_it(tmp_path):
    kill_at(DECIDED, in_block(atomic(), *ALIASES), tmp_path)

    with unreachable("bank_b"):
        with atomic():
            amount("bank_a")
            execute("default", "SELECT count(*) FROM auth_user")
        assert len(prepared("default")) == 1
        assert read("bank_a", "default") == [101, 101]

    assert read("default", "bank_b") == [101, 101]


def test_branch_overtakes_a_participant_whose_database_is_down(tmp_path):
    def work():
        with distributed_atomic("default", "bank_b") as tx:
            add("default", "bank_b")
            tx.enlist("test.a.add", cents=1)

    kill_at(DECIDED, work, tmp_path)
    execute("bank_b", f"COMMIT PREPARED '{prepared('bank_b')[0]}'")

    with unreachable("bank_a"):
        assert read("bank_b", "default") == [101, 101]


def test_committed_branch_stands_in_for_a_decider_that_is_down(tmp_path):
    kill_at(DECIDED, three_and_a_message, tmp_path)
    execute("bank_b", f"COMMIT PREPARED '{prepared('bank_b')[0]}'")

    with unreachable("bank_a"):
        assert read("bank_b", "default") == [101, 101]
