"""The database that decides a block's commit fails over, or is restored."""

from concurrent.futures import ThreadPoolExecutor
from functools import partial

import environ
import pytest
from django.core.management import call_command
from django.db import connections

from coordination import OutcomeUnknown
from coordination.transactions.client import hook_runner
from coordination.transactions.deciding import recovery
from tests.support.connections.postgresql_pair import pair
from tests.support.runtime.forked_child import fork, succeeded
from tests.support.transactions.block.callers import DECIDED, UNDECIDED, kill_at
from tests.support.transactions.block.writes import (
    add,
    assert_audited,
    closing,
    committing_in_order,
    four_ledgers,
    visible,
)
from tests.support.transactions.ledger import execute, prepared
from tests.support.waiting import until

__all__ = ["four_ledgers"]
pytestmark = pytest.mark.django_db(transaction=True, databases="__all__")

DECIDER = "decider"
BOTH = (DECIDER, "bank_a")
WAITING_FOR_STANDBY = "FROM pg_stat_activity WHERE wait_event = 'SyncRep'"
recover = partial(recovery.recover_database, "bank_a", min_age_s=0)


@pytest.fixture(scope="module")
def _two_servers(django_db_setup, django_db_blocker):
    with pair() as servers, django_db_blocker.unblock():
        entry = environ.Env.db_url_config(servers.url)
        connections.settings[DECIDER] = connections.configure_settings({"default": entry})[
            "default"
        ]
        try:
            call_command("migrate", "coordination", database=DECIDER, verbosity=0)
            execute(DECIDER, "CREATE TABLE ledger (id int PRIMARY KEY, amount int NOT NULL)")
            yield servers
        finally:
            connections[DECIDER].close()
            del connections[DECIDER], connections.settings[DECIDER]


@pytest.fixture
def replicated(_two_servers):
    _two_servers.standby.kill()
    _two_servers.join()
    connections[DECIDER].close()
    execute(DECIDER, "TRUNCATE ledger, concord_witness, concord_commit")
    execute(DECIDER, "INSERT INTO ledger VALUES (1, 100)")
    yield _two_servers
    _two_servers.primary.set("synchronous_standby_names", "")


def fail_over(servers):
    servers.fail_over()
    servers.primary.set("synchronous_standby_names", "")
    connections.settings[DECIDER]["PORT"] = servers.primary.port


def checkout(**options):
    with committing_in_order(*BOTH, **options):
        add(*BOTH)


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(("step", "balance"), [(UNDECIDED, 100), (DECIDED, 101)])
def test_promoted_standby_decides_for_a_dead_caller(step, balance, replicated, tmp_path):
    kill_at(step, checkout, tmp_path)
    fail_over(replicated)

    until(recover)

    assert visible(*BOTH) == [balance, balance]
    assert_audited()


def test_decision_that_no_standby_has_is_not_obeyed(replicated):
    def commit_without_standby():
        with pytest.raises(OutcomeUnknown):
            checkout(deadline=2)
        return True

    replicated.standby.stop()
    connections.close_all()
    assert succeeded(fork(commit_without_standby))
    replicated.primary.ask(f"SELECT pg_terminate_backend(pid, 10000) {WAITING_FOR_STANDBY}")

    assert (recover(), recover(), visible(*BOTH)) == (0, 0, [101, 100])
    assert replicated.primary.ask(f"SELECT count(*) {WAITING_FOR_STANDBY}") == [(1,)]
    replicated.primary.kill()
    replicated.standby.start()
    fail_over(replicated)
    until(recover)
    assert visible(*BOTH) == [100, 100]


def test_caller_does_not_obey_a_decision_whose_replication_was_cancelled(replicated):
    replicated.standby.stop()

    def cancel_waits():
        replicated.primary.ask(f"SELECT pg_cancel_backend(pid) {WAITING_FOR_STANDBY}")
        return call.done()

    with ThreadPoolExecutor(1) as thread:
        call = thread.submit(closing, partial(checkout, deadline=3))
        until(cancel_waits)
    seen = visible(*BOTH)
    replicated.standby.start()
    until(lambda: not hook_runner._background._runners)

    assert isinstance(call.exception(), OutcomeUnknown)
    assert (seen, visible(*BOTH)) == ([101, 100], [101, 101])


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("is_copied_before", [True, False])
def test_restored_decider_counts_only_if_it_has_the_decision(
    is_copied_before, replicated, tmp_path, monkeypatch
):
    name = connections.settings[DECIDER]["NAME"]
    owner = connections.settings[DECIDER]["USER"]
    copy = f"copy_{is_copied_before}".lower()

    def back_up():
        connections[DECIDER].close()
        replicated.primary.ask(f'CREATE DATABASE {copy} TEMPLATE "{name}" OWNER "{owner}"')

    steps = [back_up, partial(kill_at, DECIDED, checkout, tmp_path)]
    for step in steps if is_copied_before else reversed(steps):
        step()
    monkeypatch.setitem(connections.settings[DECIDER], "NAME", copy)

    assert recover() == (not is_copied_before)
    assert bool(prepared("bank_a")) == is_copied_before
    assert not execute(DECIDER, "SELECT 1 FROM concord_commit WHERE outcome = 'aborted'")
