"""Health names the peer project that transactions wait for, and no other."""

from datetime import timedelta

import pytest
from django.db.models import F

from coordination import distributed_transaction
from coordination.health.api import read_health, reset_health
from coordination.transactions import tasks
from coordination.transactions.core.types import Outcome
from coordination.transactions.execution import action_runner
from coordination.transactions.stores.tables import Branch, Transaction
from tests.support.databases import ALIASES
from tests.support.health import all_processes_running
from tests.support.http.peer_projects import begin, far_tables, taken, their_project, work_off

__all__ = ["far_tables"]
pytestmark = [
    pytest.mark.django_db(transaction=True, databases=ALIASES),
    pytest.mark.usefixtures("ours"),
]
SILENT = ["The project far does not answer"]


def problems():
    with all_processes_running():
        reset_health()
        return read_health(fresh=True).problems


def titles():
    return [str(problem.title) for problem in problems()]


def age(seconds):
    def earlier(*columns):
        return {column: F(column) - timedelta(seconds=seconds) for column in columns}

    Transaction.objects.update(**earlier("created_at", "deadline_at", "decided_at"))
    Branch.objects.update(**earlier("voted_at", "finished_at"))


def time_out(gid):
    Transaction.objects.filter(gid=gid).update(deadline_at=F("created_at"))
    action_runner.decide(gid, Outcome.ABORTED, reason="deadline 1 s passed")
    action_runner.advance(gid, finish_locally=True)


def saga(*steps):
    tx = distributed_transaction("trip", protocol="saga", wait=False)
    for cents, step in enumerate(steps):
        tx.enlist(step, cents=cents)
    return tx.submit()


def test_timeouts_name_the_peer_until_it_answers():
    time_out(begin())
    assert titles() == []
    time_out(begin())
    time_out(begin())
    assert titles() == SILENT
    age(600)
    assert titles() == SILENT

    work_off()
    assert titles() == []


def test_a_peer_that_stops_before_or_after_its_vote():
    begin()
    age(20)
    assert titles() == SILENT

    Transaction.objects.update(deadline_at=F("deadline_at") + timedelta(hours=1))
    (request,) = taken("far.prepare")
    with their_project():
        tasks.prepare_branches(**request)
    tasks.vote(**taken("bank.decide")[0])
    assert titles() == []
    age(60)
    assert titles() == SILENT
    work_off()


def test_a_saga_blames_the_peer_only_in_its_turn():
    gid = saga("test.far.step", "test.near.step", "test.near.step")
    age(600)
    assert titles() == SILENT

    # The compensation of the second step must come first, and does not end.
    Branch.objects.update(vote="yes")
    Transaction.objects.filter(gid=gid).update(outcome="aborted", decided_at=F("created_at"))
    (problem,) = problems()
    assert "compensation" in str(problem.fix)
    assert "pivot" not in str(problem.fix)
