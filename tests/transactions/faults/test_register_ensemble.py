"""Killing the leader of the ZooKeeper ensemble that holds the registers only delays
transactions.
"""

import secrets
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial

import pytest
from django.conf import settings as django_settings
from pytest_django import Settings

from coordination import distributed_transaction
from coordination.exceptions import CoordinationError
from coordination.transactions.observe.audit_queries import named
from coordination.transactions.observe.verifier import AtomicityVerifier
from coordination.transactions.participants import breakers
from coordination.transactions.recovery import sweeper
from coordination.transactions.stores.tables import Transaction
from tests.support.databases import ALIASES
from tests.support.locks.zookeeper_ensemble import Ensemble
from tests.support.threads import disconnected
from tests.support.transactions import broker, saga_steps
from tests.support.transactions.ledger import execute, prepared
from tests.support.transactions.saga_runs import DUE, work_off
from tests.support.transactions.saga_steps import hooks
from tests.support.waiting import until

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

ENDED_WITHIN_S = 60
MANY = 24


@pytest.fixture(autouse=True)
def keeper(ensemble: Ensemble, settings: Settings, transactional_db: None) -> Iterator[None]:
    """Provide the ensemble as the store `keeper`, under a node that is unique to this test."""
    known = django_settings.COORDINATION
    place = {"BACKEND": "zookeeper", "LOCATION": f"{ensemble.hosts}/test-{secrets.token_hex(4)}"}
    settings.COORDINATION = known | {"STORES": known["STORES"] | {"keeper": place}}
    broker.clear()
    with saga_steps.journals():
        yield
    broker.clear()


def move(cents: int = 10) -> None:
    """Submit without waiting, because there is no outcome while there is no leader."""
    tx = distributed_transaction("move", register="keeper", wait=False, deadline=120)
    tx.enlist("test.saga.xa_a", step="out", cents=-cents)
    tx.enlist("test.b.add", cents=cents)
    with suppress(CoordinationError):
        tx.submit()


def end_all() -> None:
    """Run the sweeper and the workers until every transaction has ended."""

    def ended() -> bool:
        execute("default", DUE)
        execute("default", "UPDATE concord_branch SET next_at = NULL")
        breakers.clear()
        with suppress(CoordinationError):
            sweeper.sweep_once()
        work_off()
        return not Transaction.objects.filter(ended_at=None).exists()

    until(ended)


def assert_whole(number: int) -> None:
    rows = Transaction.objects.all()
    assert (len(rows), {row.heuristic for row in rows}) == (number, {""})
    assert saga_steps.total() == 300
    assert [prepared(using) for using in ALIASES] == [[], [], []]
    found = AtomicityVerifier(node="bank").verify(
        named("default", [row.gid for row in rows], within_ms=600_000)
    )
    assert (len(found.checked), found.findings) == (number, ())


def once(deed: Callable[[], object]) -> Callable[[], None]:
    """Run the action only the first time, because a body may be retried."""
    left = [deed]
    return lambda: None if not left else (left.pop()(), None)[1]


def test_zookeeper_leader_crash_only_delays_the_decision(ensemble: Ensemble) -> None:
    hooks["out.prepared"] = once(ensemble.leader.kill)

    move()
    end_all()

    assert Transaction.objects.get().outcome == "committed"
    assert_whole(1)


def test_zookeeper_leader_crash_under_load_keeps_accounts_balanced(ensemble: Ensemble) -> None:
    move(1)  # connect first, so that the client has to fail over
    leader = ensemble.leader

    with ThreadPoolExecutor(4) as threads:
        moving = [threads.submit(partial(disconnected, move)) for _ in range(MANY)]
        moving[MANY // 4].result()
        leader.kill()
        for each in moving:
            each.result()
    end_all()

    committed = Transaction.objects.filter(outcome="committed").count()
    print(f"{committed} of {1 + MANY} committed")
    assert committed > MANY // 4
    assert_whole(1 + MANY)
