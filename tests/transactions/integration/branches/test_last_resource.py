"""A branch that cannot prepare commits after all other votes, and that commit decides."""

import secrets
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from coordination import counter, distributed_transaction, participant
from coordination.exceptions import InvalidArgument, TransactionAborted
from coordination.transactions.observe.audit_queries import named
from coordination.transactions.observe.verifier import AtomicityVerifier
from coordination.transactions.stores.tables import Branch, Transaction
from tests.support.databases import ALIASES
from tests.support.observing.till import held, till
from tests.support.transactions.branch_modes import LITE
from tests.support.transactions.ledger import prepared
from tests.support.transactions.saga_runs import by_workers, sweep_until_it_ended, work_off
from tests.support.transactions.saga_steps import hooks

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)


@pytest.fixture(autouse=True)
def _till(transactional_db: None, tmp_path: Path) -> Iterator[None]:
    with till(tmp_path):
        yield


def sale(**options: Any) -> Any:
    """Move ten from the account that cannot prepare (enlisted first): six to one bank, four to the
    other.
    """
    refuse = options.pop("refuse", "")
    tx = distributed_transaction("sale", **options)
    tx.enlist("test.till.move", cents=-10, refuse=refuse == "till")
    tx.enlist("test.a.add", cents=6 if refuse != "bank" else -500)
    tx.enlist("test.b.add", cents=4)
    return tx


def test_a_store_that_cannot_prepare_commits_last_and_decides() -> None:
    seen: list[list[str]] = []
    hooks["till"] = lambda: seen.append(prepared("bank_a") + prepared("bank_b"))

    with sale() as tx:
        pass

    row = Transaction.objects.get(gid=tx.gid)
    assert len(seen[0]) == 2
    assert held() == (90, 106, 104)
    assert (tx.result(until="applied"), row.protocol, row.heuristic) == (
        "committed",
        "2pc-last",
        "",
    )


def test_no_vote_of_last_resource_rolls_back_the_prepared_branches() -> None:
    with pytest.raises(TransactionAborted, match="the till is closed"), sale(refuse="till"):
        pass

    assert held() == (100, 100, 100)
    assert prepared("bank_a") + prepared("bank_b") == []


def test_last_resource_is_skipped_after_another_no() -> None:
    asked: list[bool] = []
    hooks["till"] = lambda: asked.append(True)

    with pytest.raises(TransactionAborted, match="insufficient funds"), sale(refuse="bank"):
        pass

    assert (asked, held()) == ([], (100, 100, 100))


def test_last_resource_can_be_the_only_branch() -> None:
    with distributed_transaction("alone") as tx:
        tx.enlist("test.till.move", cents=-10)

    assert (tx.result(until="applied"), held()) == ("committed", (90, 100, 100))


def test_reserves_and_additions_wait_for_the_last_resource() -> None:
    sold = counter(f"sold:{secrets.token_hex(4)}")
    seen: list[int] = []
    hooks["till"] = lambda: seen.append(sold.get())

    with distributed_transaction("sale") as tx:
        tx.enlist("test.till.move", cents=10)
        tx.enlist("test.b.hold", cents=10)
        tx.add(sold, 1)

    assert tx.result(until="applied") == "committed"
    assert (held(), seen, sold.get()) == ((110, 100, 100), [0], 1)


@pytest.mark.parametrize("refuse", ["", "till", "bank"])
def test_workers_run_the_last_resource_after_all_other_votes(refuse: str) -> None:
    with by_workers(branches_per_message=1, participants="test.*"):
        tx = sale(refuse=refuse, wait=False)
        tx.submit()
        assert held() == (100, 100, 100)
        work_off()  # each message twice

    assert tx.result(until="applied") == ("aborted" if refuse else "committed")
    assert held() == ((100, 100, 100) if refuse else (90, 106, 104))


def test_cancel_cannot_decide_once_the_last_resource_is_requested() -> None:
    tx = sale(wait=False)
    told: list[str | None] = []
    hooks["till"] = lambda: told.append(tx.cancel())

    tx.submit()

    assert (told, tx.result(), held()) == ([None], "committed", (90, 106, 104))


def test_last_resource_transaction_passes_the_audit() -> None:
    gids = []
    for refuse in ("", "till", "bank"):
        tx = sale(refuse=refuse)
        tx.submit()
        gids.append(tx.gid)
        tx.result(until="applied")

    found = AtomicityVerifier(node="bank").verify(named("default", gids, within_ms=60_000))

    assert (len(found.checked), found.findings) == (3, ())


def test_idempotency_key_runs_the_transaction_once() -> None:
    for _ in range(2):
        with sale(key="k"):
            pass

    assert held() == (90, 106, 104)


def refused(match: str, **options: Any) -> None:
    tx = distributed_transaction("refused", **options)
    with pytest.raises(InvalidArgument, match=match):
        tx.enlist("test.till.move", cents=1)


def test_xa_on_a_database_that_cannot_prepare_suggests_mode_last() -> None:
    participant("test.till.prepared", using=LITE)(lambda ctx: None)
    tx = distributed_transaction("refused")

    with pytest.raises(InvalidArgument, match=r"Only PostgreSQL prepares.*mode='last'"):
        tx.enlist("test.till.prepared")


def test_a_second_last_resource_is_refused_before_anything_happens() -> None:
    tx = distributed_transaction("two")
    tx.enlist("test.till.move", cents=1)

    with pytest.raises(InvalidArgument, match=r"the same is true of 'test\.till\.move'.*one last"):
        tx.enlist("test.till.other", cents=1)


@pytest.mark.usefixtures("redis_quorum")
def test_last_resource_is_rejected_with_other_protocols_and_registers() -> None:
    refused("protocol '3pc' does not allow", protocol="3pc")
    refused("protocol 'paxos' does not allow", protocol="paxos")
    refused("the register 'paxos'. Pass register='database'", register="paxos")
    refused("no compensate", protocol="saga")


def test_internal_last_resource_protocol_cannot_be_requested() -> None:
    with pytest.raises(InvalidArgument, match="Unknown protocol '2pc-last'"):
        distributed_transaction("odd", protocol="2pc-last")


def test_last_resource_is_the_pivot_in_a_saga() -> None:
    with distributed_transaction("sale", protocol="saga") as tx:
        tx.enlist("test.b.pay", cents=10)
        tx.enlist("test.till.move", cents=10, pivot=True)

    assert (tx.result(until="applied"), held()) == ("committed", (110, 100, 90))
    assert list(Branch.objects.filter(transaction=tx.gid).order_by("seq").values_list("form")) == [
        ("prepare",),
        ("pivot",),
    ]


def test_last_resource_is_queried_after_the_deadline() -> None:
    with by_workers(participants="test.till.*"):
        tx = sale(wait=False, deadline=0.001)
        tx.submit()
        row = sweep_until_it_ended(tx.gid)

    assert (row.outcome, held()) == ("aborted", (100, 100, 100))
