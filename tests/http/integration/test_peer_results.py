"""Results travel to and from a peer project."""

import pytest

from coordination import (
    TransactionAborted,
    distributed_transaction,
)
from coordination.transactions import tasks
from tests.support.databases import ALIASES
from tests.support.http.peer_projects import KEYS, far_tables, taken, their_project, work_off
from tests.support.transactions import recovery
from tests.support.transactions.result_steps import (
    Charge,
    Hold,
    echo,
    no_calls,
    prepared,
    raises,
    values_of,
)
from tests.support.unusual_arguments import TYPED

__all__ = ["far_tables", "no_calls"]

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)


@pytest.fixture(autouse=True)
def _routed(settings):
    routes = {"PEERS": {"far": KEYS}, "PARTICIPANTS": [("test.result.*", "far")]}
    settings.COORDINATION = settings.COORDINATION | routes


@pytest.mark.parametrize("protocol", ["2pc", "saga"])
def test_peer_returns_and_receives_results(protocol):
    with distributed_transaction("export", protocol=protocol, wait=False) as tx:
        first = tx.enlist(prepared, value=tx.enlist(echo, value=TYPED), failures=1)
        second = tx.enlist(Hold, value=first["value"])
    work_off()

    assert second["value"].result(wait=0) == TYPED
    assert values_of("confirm") == [second.result()]


def test_encrypted_result_survives_a_lost_vote(use_keys):
    use_keys("old", PEERS=["far"])
    with distributed_transaction("export", wait=False) as tx:
        step = tx.enlist(Hold, value=tx.enlist(prepared)["id"])
    with their_project():
        tasks.prepare_branches(**taken("far.prepare")[0])
    (made,) = values_of("make")
    (vote,) = taken("bank.decide")
    recovery.sweep()
    work_off()

    assert made["id"] not in repr(vote)
    assert step["value"].result(wait=0) == made["id"]


@pytest.mark.parametrize(("source", "name"), [(raises, "KeyError"), (Charge, "ResultUnavailable")])
def test_abort_names_the_exception(source, name):
    with distributed_transaction("export", wait=False) as tx:
        step = tx.enlist(Hold, value=tx.enlist(source)["missing"])
    work_off()
    recovery.work_off()
    work_off()

    assert tx.result("applied", wait=0) == "aborted"
    with pytest.raises(TransactionAborted) as caught:
        step.result()
    assert caught.value.exception_class == name
