"""Witnesses and barriers whose transaction rows are elsewhere or gone."""

from datetime import timedelta

import pytest
from django.conf import settings as django_settings
from django.test import override_settings
from django.utils import timezone

from coordination import distributed_transaction
from coordination.base.observer.polling_loop import drain
from coordination.kernel.transaction_ids import keyed_gid, make_gid
from coordination.transactions.recovery import stale_witnesses
from coordination.transactions.recovery.pruner import RetainReason, TransactionPruner
from coordination.transactions.stores.tables import Barrier, Transaction, Witness
from tests.support.databases import ALIASES
from tests.support.observing.observing import hold, move
from tests.support.transactions import ledger
from tests.support.transactions.retention import (
    FORMS,
    _nothing_seen,
    age,
    done,
    everywhere,
    fates,
    forget,
    judge,
    left,
    remembered,
)

__all__ = ["_nothing_seen"]

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)


def test_reserved_branch_is_never_pruned() -> None:
    """Its rows are lost, but the reservation still has to be undone."""
    gid = hold()
    Barrier.objects.using("bank_b").exclude(op="try").delete()
    Transaction.objects.filter(gid=gid).delete()
    age()
    forget()

    assert left("bank_b") == 1


def test_scan_skips_young_rows_and_pauses_for_those_that_it_read(monkeypatch) -> None:
    monkeypatch.setattr(stale_witnesses, "PAGE", 2)
    monkeypatch.setattr(stale_witnesses, "KEPT_ROWS_PER_S", 0.001)
    now = timezone.now()
    young = [make_gid("bank", int(now.timestamp()) - n, bytes(8)) for n in range(10, 60)]
    old = [make_gid("bank", 1, bytes(8)), keyed_gid("bank", "move", "1")]
    Witness.objects.using("bank_b").bulk_create(
        Witness(branch_gid=f"cc:{gid}:1", kind="W", at=at)
        for gids, at in ((young, now), (old, now - timedelta(days=400)))
        for gid in gids
    )
    pruner = stale_witnesses.StaleWitnessPruner("bank_b")

    assert [drain(pruner.step), drain(pruner.step)] == [3, 0]
    assert left("bank_b") == len(young)


def test_scan_prunes_a_witness_without_rows() -> None:
    move()
    Transaction.objects.all().delete()
    ledger.execute("default", "DELETE FROM concord_branch")
    forget()
    assert everywhere() == 2

    age()
    forget()
    assert everywhere() == 0


@pytest.mark.parametrize("key", [None, "order 9"])
def test_witness_of_another_node_is_pruned_after_its_rows(key: str | None) -> None:
    """Two nodes share the coordinator's tables, and each has its own databases."""
    done(FORMS["xa"], key=key)
    judge()
    age()
    ledger.execute("default", "UPDATE concord_branch SET node = 'shop' WHERE seq = 2")
    move()  # this shows that the node stores its rows here
    TransactionPruner().step()
    assert left("bank_b") == 2

    with override_settings(COORDINATION=django_settings.COORDINATION | {"NODE": "shop"}):
        forget()
    assert left("bank_b") == 1


def test_unknown_nodes_witness_stays_one_retention_after_first_seen() -> None:
    """This node cannot know whether the remote coordinator has recorded the result."""
    Witness.objects.using("bank_a").create(
        branch_gid="cc:far-00000000-0000000000000000:1", kind="W", at="2020-01-01T00:00Z"
    )
    for op in ("try", "confirm"):
        Barrier.objects.using("bank_b").create(
            branch_gid="cc:far-00000000-0000000000000000:2",
            op=op,
            reason=op,
            at="2020-01-01T00:00Z",
        )
    Barrier.objects.using("bank_b").create(
        branch_gid="cc:far-00000000-0000000000000000:3",
        op="try",
        reason="try",
        at="2020-01-01T00:00Z",
    )
    forget()
    assert (left("bank_a"), left("bank_b")) == (1, 1)

    age(days=6)
    forget()
    assert left("bank_a") == 1

    age(days=2)
    forget()
    assert (left("bank_a"), left("bank_b")) == (0, 1)


def test_keyed_transaction_outlives_its_remote_branches() -> None:
    gid = done(FORMS["xa"], key="order 9")
    ledger.execute("default", "UPDATE concord_branch SET node = 'far' WHERE seq = 2")
    judge()
    age()
    forget()
    assert (fates(), Transaction.objects.get().gid) == ([RetainReason.ELSEWHERE], gid)

    age(days=14)
    forget()
    assert remembered() == 0


def test_barrier_rows_carry_the_time_of_their_database(monkeypatch: pytest.MonkeyPatch) -> None:
    """Pruning compares it with that clock, and a pruned barrier lets a step run again."""
    last_year = timezone.now() - timedelta(days=365)
    monkeypatch.setattr(timezone, "now", lambda: last_year)
    with distributed_transaction("late clock", protocol="3pc") as tx:
        tx.enlist("test.b.hold", cents=1)
        tx.enlist("test.a.add", cents=1)

    recent = "SELECT bool_and(at > now() - interval '1 hour') FROM concord_barrier"
    assert [ledger.execute(using, recent) for using in ("bank_a", "bank_b")] == [[(True,)]] * 2
