"""Every kind of branch is atomic under every protocol and register.

The scenarios cover every pair of values. `COMBINATIONS_SEED` selects other scenarios.
"""

import os
import secrets
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from coordination import counter, distributed_transaction, queue
from coordination.transactions.api import DistributedTransaction
from coordination.transactions.observe.audit_queries import named
from coordination.transactions.observe.verifier import AtomicityVerifier
from tests.support.covering import Scenario, pairwise
from tests.support.databases import ALIASES
from tests.support.http.example_service import (
    ExampleServiceProcess,
    routed_service,
    started_service,
)
from tests.support.observing.till import held, till
from tests.support.transactions import broker, orders
from tests.support.transactions.ledger import amount, prepared
from tests.support.transactions.saga_runs import by_workers, sweep_until_it_ended

__all__ = ["routed_service", "started_service"]

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

SEED = int(os.environ.get("COMBINATIONS_SEED", "1"))
FACTORS = {
    "protocol": ["2pc", "3pc", "paxos", "saga"],
    "register": [None, "zookeeper_registers", "redis_quorum"],
    "xa": ["", "plain", "nested"],
    "tcc": [False, True],
    "step": [False, True],
    "http": [False, True],
    "last": [False, True],
    "effect": ["", "publish", "add"],
    "refuses": ["", "xa", "tcc", "http", "last"],
    "workers": [False, True],
}


def valid(scenario: Scenario) -> bool:
    """Return whether the choosing guide allows this combination."""
    protocol, register = scenario["protocol"], scenario["register"]
    refuses = scenario["refuses"]
    return (
        (protocol != "paxos" or register == "redis_quorum")
        and (not scenario["last"] or protocol == "saga" or (protocol, register) == ("2pc", None))
        and not (scenario["xa"] == "nested" and (protocol in ("saga", "paxos") or scenario["last"]))
        and (not refuses or bool(scenario[refuses]))
        and any(scenario[kind] for kind in ("xa", "tcc", "step", "http", "last"))
    )


SCENARIOS = pairwise(FACTORS, valid, seed=SEED)


def told(scenario: Scenario) -> str:
    words = (name if value is True else str(value) for name, value in scenario.items() if value)
    return f"{SEED}: {' '.join(words)}"


@pytest.fixture(autouse=True)
def _books(transactional_db: None, tmp_path: Path) -> Iterator[None]:
    broker.clear()
    with till(tmp_path):
        yield
    broker.clear()


def enlist(tx: DistributedTransaction, scenario: Scenario) -> None:
    """Enlist one branch of each selected kind; one of them may vote no."""
    no = scenario["refuses"]
    if scenario["xa"] == "plain":
        tx.enlist("test.a.add", cents=-500 if no == "xa" else -10)
    elif scenario["xa"] == "nested":
        part = ("test.home.add", {"cents": -500 if no == "xa" else 10})
        tx.enlist("test.order.bank_a", parts=[part], cents=10)
    if scenario["tcc"]:
        tx.enlist("test.b.hold", cents=500 if no == "tcc" else 10)
    if scenario["step"]:
        tx.enlist("test.b.pay", cents=10)
    if scenario["http"]:
        tx.enlist("far.add", account="a", cents=-500 if no == "http" else -10)
    if scenario["last"]:
        pivot = {"pivot": True} if scenario["protocol"] == "saga" else {}
        tx.enlist("test.till.move", cents=10, refuse=no == "last", **pivot)


def expected(scenario: Scenario) -> tuple[int, int, int, int]:
    """Return the expected balances of the last resource, both banks and the coordinator's
    ledger.
    """
    if scenario["refuses"]:
        return 100, 100, 100, 100
    return (
        100 + 10 * scenario["last"],
        100 - 10 * bool(scenario["xa"]),
        100 - 10 * scenario["step"],
        100 + 10 * (scenario["xa"] == "nested"),
    )


@pytest.mark.cases(ci=4)
@pytest.mark.parametrize("scenario", SCENARIOS, ids=told)
def test_every_combination_is_atomic(
    scenario: Scenario,
    redis_queues: str,
    service: ExampleServiceProcess,
    request: pytest.FixtureRequest,
) -> None:
    options: dict[str, Any] = {"protocol": scenario["protocol"], "wait": False, "deadline": 60}
    if scenario["register"] is not None:
        register = request.getfixturevalue(scenario["register"])
        options |= {} if scenario["protocol"] == "paxos" else {"register": register}
    mails = queue(f"mails:{secrets.token_hex(4)}", using=redis_queues)
    sold = counter(f"sold:{secrets.token_hex(4)}")

    with by_workers(participants="test.*" if scenario["workers"] else "nobody.*"):
        tx = distributed_transaction("mixed", **options)
        enlist(tx, scenario)
        if scenario["effect"] == "publish":
            tx.publish(mails, {"order": 1})
        elif scenario["effect"] == "add":
            tx.add(sold, 1)
        tx.submit()
        row = sweep_until_it_ended(tx.gid)

    done = not scenario["refuses"]
    assert (row.outcome, row.heuristic) == ("committed" if done else "aborted", ""), row.reason
    assert (*held(), amount("default")) == expected(scenario)
    assert service.cents() == (100 - 10 * (done and scenario["http"]), 0)
    published = done * (scenario["effect"] == "publish")
    assert (mails.stats().ready, mails.stats().held) == (published, published)
    assert sold.get() == done * (scenario["effect"] == "add")
    assert [prepared(using) for using in ALIASES] == [[], [], []]
    found = AtomicityVerifier(node="bank").verify(named("default", [tx.gid], within_ms=60_000))
    assert found.findings == ()


assert orders.Held.name
