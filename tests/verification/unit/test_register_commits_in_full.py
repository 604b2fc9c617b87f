"""Paxos commit and three-phase commit with three branches: see `test_register_commits.py`."""

import pytest

from tests.support.verification.registercheck.paxos import PaxosCommit
from tests.support.verification.registercheck.search import search
from tests.support.verification.registercheck.three_phase import ThreePhase

pytestmark = pytest.mark.soak


@pytest.mark.parametrize("model", [PaxosCommit(3), ThreePhase(3)], ids=["paxos", "3pc"])
def test_protocols_with_three_branches_are_safe_and_terminate(
    model: PaxosCommit | ThreePhase,
) -> None:
    found = search(model)  # type: ignore[misc]
    print(f"\n{found}")
    assert found.broken is None
    assert found.states > 10_000
