"""Explanations and operator retries work the same with every register."""

from typing import Any

import pytest

from coordination import distributed_transaction
from coordination.transactions import operations
from coordination.transactions.diagnostics import stuck_transactions
from coordination.transactions.stores.tables import Transaction
from tests.support.consensus.fixtures import RedisQuorumServers
from tests.support.databases import ALIASES
from tests.support.transactions import ledger
from tests.support.transactions.registers import EXPIRED, by_workers

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)


LONG_PAST = "UPDATE concord_transaction SET deadline_at = now() - interval '1 hour'"


def test_explanation_lists_what_prepared_branches_block(place: dict[str, Any]) -> None:
    gid = by_workers(place)
    ledger.execute("default", LONG_PAST)
    (held,) = stuck_transactions.explain_transaction(gid).radius

    assert held.using == "bank_a"
    assert gid in str(held)


def test_retry_continues_past_an_unreachable_register(
    redis_quorum: str, servers_of_quorum: RedisQuorumServers
) -> None:
    first = by_workers({"protocol": "paxos"})
    second = distributed_transaction("moved", wait=False, deadline=60)
    second.enlist("bank.b.deposit", account=1, cents=2)
    second.submit()
    ledger.execute("default", EXPIRED)
    for alias in ("one", "two"):
        servers_of_quorum.servers[alias].kill()

    gids = [first, second.gid]
    assert operations.retry_now(gids, actor="ada", reason="the servers are back") == 2
    assert Transaction.objects.get(gid=first).outcome is None
