"""The crash grid's rows for a block: each failpoint of each form, for both ways in."""

import os
import signal

import pytest

from coordination import distributed_atomic, queue
from coordination.transactions.participants import registry
from coordination.transactions.recovery import lost_transactions, orphans
from tests.support.transactions.block.callers import DECIDED, UNDECIDED, set_time_limit
from tests.support.transactions.block.writes import (
    PAIRS,
    add,
    assert_audited,
    four_ledgers,
    recorded,
    visible,
)
from tests.support.transactions.branch_modes import LITE
from tests.support.transactions.crashes.grid_runner import (
    _come_to,
    _start,
    all_ended,
    crash_postgresql,
)
from tests.support.transactions.ledger import ALIASES, execute
from tests.support.transactions.saga_runs import EXPIRED
from tests.support.waiting import until

__all__ = ["four_ledgers"]
pytestmark = pytest.mark.django_db(transaction=True, databases="__all__")

WITH_PARTICIPANT = {
    "with_participant": PAIRS["default_last"],
    "last_agent_with_participant": PAIRS["last_agent"],
}
WRITTEN = PAIRS | WITH_PARTICIPANT | {"with_message": ALIASES}
FORMS = [*WRITTEN]
DECIDERS = {
    "default_last": "bank_a",
    "last_agent": "default",
    "both_prepared": "bank_b",
    "last_resource": LITE,
    "with_message": "bank_a",
}
"""The databases whose own commit is the decision."""


@pytest.fixture
def commit(form, block_on):
    pair = WRITTEN[form]
    block = block_on(*pair)

    def write():
        with block:
            add(*pair)
            if form == "with_message":
                queue("grid", using="database").publish("hello")
            if form in WITH_PARTICIPANT:
                with distributed_atomic(*pair, savepoint=False) as tx:
                    tx.enlist("test.b.add", cents=1)

    return write


def failpoints(commit, folder):
    _, status = os.waitpid(_start(commit, folder), 0)
    assert status == 0
    steps = sorted(path.stem for path in folder.glob("*.hit"))
    assert {"tx.begin.after", "branch.prepare.after", "branch.finish.before"} <= set(steps)
    return steps


def commits():
    return recorded().filter(outcome="committed").count()


def recover(form):
    """Recover before the deadline and after it, and assert that the databases agree."""
    all_ended()
    execute("default", EXPIRED)
    until(all_ended)
    assert {*visible(*PAIRS.get(form, ALIASES))} == {100 + commits()}


@pytest.mark.guarantee(name="atomic-commit")
@pytest.mark.cases(ci=2, oldest=1)
@pytest.mark.parametrize(
    "form", [pytest.param(FORMS[0], marks=pytest.mark.cases(quick="all")), *FORMS[1:]]
)
def test_caller_killed_before_the_decision_aborts(form, commit, tmp_path):
    for step in failpoints(commit, tmp_path):
        _come_to(step, signal.SIGKILL, commit, tmp_path)
        decided = visible(DECIDERS[form])[0] - 100 if form in DECIDERS else commits()

        recover(form)

        assert commits() == decided, step
    assert_audited()


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("form", FORMS)
def test_caller_frozen_past_the_deadline_reports_the_real_outcome(form, commit, tmp_path, settings):
    is_timed_by_server = DECIDERS.get(form, LITE) != LITE
    if is_timed_by_server:
        set_time_limit(settings, 2)
    for step in failpoints(commit, tmp_path):
        before = commits()
        pid = _come_to(step, signal.SIGSTOP, commit, tmp_path)
        try:
            execute("default", EXPIRED)
            execute(LITE, "PRAGMA busy_timeout = 10")  # the frozen caller has the write lock
            all_ended()
            if is_timed_by_server:
                until(all_ended)
        finally:
            os.kill(pid, signal.SIGCONT)
        _, status = os.waitpid(pid, 0)

        recover(form)

        assert commits() == before + (status == 0), step
    assert_audited()


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("form", FORMS)
def test_caller_reports_the_real_outcome_after_a_server_crash(form, commit, tmp_path, servers):
    for step in failpoints(commit, tmp_path):
        before = commits()
        pid = _come_to(step, signal.SIGSTOP, commit, tmp_path)
        crash_postgresql(servers)
        os.kill(pid, signal.SIGCONT)
        _, status = os.waitpid(pid, 0)

        recover(form)

        assert commits() == before + (status == 0), step
    assert_audited()


@pytest.mark.guarantee(name="atomic-commit")
@pytest.mark.cases(quick="all")
@pytest.mark.parametrize(("step", "balance"), [(UNDECIDED, 100), (DECIDED, 101)])
def test_server_crash_in_mid_commit_leaves_the_databases_in_agreement(
    step, balance, tmp_path, servers, settings
):
    set_time_limit(settings, 60)

    def write():
        with distributed_atomic(*PAIRS["default_last"]):
            add(*PAIRS["default_last"])

    pid = _come_to(step, signal.SIGSTOP, write, tmp_path)
    try:
        crash_postgresql(servers)
    finally:
        os.kill(pid, signal.SIGCONT)
        _, status = os.waitpid(pid, 0)
    until(all_ended)

    assert visible(*PAIRS["default_last"]) == [balance, balance]
    assert (status == 0) == (step == DECIDED)
    assert_audited()


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("form", ["both_prepared", "last_resource"])
@pytest.mark.usefixtures("through_coordinator")
def test_lost_transaction_is_found_in_databases_without_participants(form, commit, tmp_path):
    registry._registry.clear()
    _come_to("branch.finish.before", signal.SIGKILL, commit, tmp_path)
    # `delete()` would begin a block, and that would finish the commit.
    execute("default", "DELETE FROM concord_branch; DELETE FROM concord_transaction")
    orphan, *others = orphans.all_prepared()
    for other in others:
        execute(other.using, f"COMMIT PREPARED '{other.branch_gid}'")

    assert lost_transactions.gather_evidence(orphan.branch_gid).outcome == "committed"
