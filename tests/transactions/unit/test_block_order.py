"""The engine commits the branches of a block in stages, and rolls them back at once."""

from dataclasses import replace

import pytest

from coordination.transactions.core.engine import step
from coordination.transactions.core.types import (
    ActualOutcome,
    BranchSnapshot,
    Form,
    Mode,
    Outcome,
    Protocol,
    TransactionSnapshot,
    Vote,
)

PLAIN = {"participant": "pay"}
WITH_TASKS = {"participant": "pay", "after_commit": True}
PUBLISH = {"participant": "concord.queue.publish:emails@database"}
HOLD = {"participant": "reserve", "mode": Mode.TCC}
PEER = {"participant": "ship", "node": "warehouse"}
ROWS = {"participant": "concord.atomic:bank"}
MESSAGES = {"participant": "concord.atomic:default", "after_commit": True}


def rounds(kinds, outcome=Outcome.COMMITTED, protocol=Protocol.TWO_PHASE):
    """Return the numbers of the branches that each step finishes."""
    usual = {"node": "shop", "using": "db", "mode": Mode.XA, "form": Form.PREPARE, "vote": Vote.YES}
    branches = [BranchSnapshot(seq=seq, **usual | kind) for seq, kind in enumerate(kinds, start=1)]
    state = {"outcome": outcome, "expired": False, "ended": False, "continue_due": False}
    found = []
    while effects := step(
        TransactionSnapshot(gid="g", node="shop", protocol=protocol, branches=branches, **state)
    ):
        found.append([effect.seq for effect in effects])
        for seq in found[-1]:
            branches[seq - 1] = replace(branches[seq - 1], actual=ActualOutcome(outcome))
    return found


@pytest.mark.parametrize("protocol", [Protocol.TWO_PHASE, Protocol.LAST_RESOURCE])
def test_rows_commit_before_anything_that_starts_other_work(protocol):
    kinds = [PLAIN, WITH_TASKS, PUBLISH, HOLD, PEER, ROWS, ROWS, MESSAGES]

    assert rounds(kinds, protocol=protocol) == [[6, 7], [1], [8], [2, 3, 4, 5]]


def test_repeated_votes_leave_the_last_database_last():
    assert rounds([ROWS | {"after_commit": True}, MESSAGES]) == [[1], [2]]


def test_abort_and_other_transactions_have_no_order():
    assert rounds([PUBLISH, ROWS, MESSAGES], Outcome.ABORTED) == [[1, 2, 3]]
    assert rounds([PLAIN, WITH_TASKS, PUBLISH]) == [[1, 2, 3]]
