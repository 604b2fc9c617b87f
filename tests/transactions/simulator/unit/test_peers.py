"""Branches in a peer project, which cannot read the coordinator's rows."""

import pytest

from coordination.transactions.simulator.engine.rules import EngineRules
from coordination.transactions.simulator.engine.transaction_shapes import TransactionShape
from coordination.transactions.simulator.faults import INJECTABLE, FaultKind
from coordination.transactions.simulator.many_seeds import run_campaign
from coordination.transactions.simulator.protocols.two_phase import TCC, XA, TwoPhaseAdapter
from tests.support.verification.schedule_counts import schedules

SCHEDULES = schedules(sample=500, soak=5_000)
RESERVING = (TransactionShape((TCC, TCC), peers=True),)
PREPARING = (TransactionShape((XA, XA), peers=True), TransactionShape((XA, TCC), peers=True))
WITHOUT_MANUAL_FINISH = tuple([kind for kind in INJECTABLE if kind is not FaultKind.FOREIGN_ENDING])


class NoIsEnd(EngineRules):
    """A peer's no vote finishes its branch without a tombstone."""

    peer_no_is_final = True


def test_peer_reservations_finish_with_the_transaction() -> None:
    found = run_campaign(
        TwoPhaseAdapter(WITHOUT_MANUAL_FINISH, shapes=RESERVING), schedules=SCHEDULES
    )

    assert not found.broken, str(found)
    assert found.is_conclusive


@pytest.mark.cases(quick=0)
def test_prepared_peer_branches_finish_with_the_transaction() -> None:
    found = run_campaign(
        TwoPhaseAdapter(WITHOUT_MANUAL_FINISH, shapes=PREPARING), schedules=2 * SCHEDULES
    )

    assert not found.broken, str(found)
    assert found.is_conclusive


@pytest.mark.cases(quick=0)
def test_treating_a_peers_no_vote_as_final_leaves_work_prepared() -> None:
    """One attempt votes no while another prepares."""
    mistaken = TwoPhaseAdapter(WITHOUT_MANUAL_FINISH, rules=NoIsEnd(), shapes=PREPARING)

    assert run_campaign(mistaken, schedules=5_000, until_broken=True).broken
