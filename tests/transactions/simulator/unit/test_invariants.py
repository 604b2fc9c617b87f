"""No schedule violates an invariant, for any protocol and under every kind of fault.

By default this runs 2,000 schedules for each protocol. `make soak` sets `SIMULATE_SCHEDULES` and
`SIMULATE_SEED` to run millions.
"""

import os

import pytest

from coordination.transactions.simulator.many_seeds import run_campaign
from coordination.transactions.simulator.protocols import ADAPTERS, adapter

SCHEDULES = int(os.environ.get("SIMULATE_SCHEDULES", "2000"))
SEED = int(os.environ.get("SIMULATE_SEED", "1"))
FOR_THE_LAB = "3pc-classic"
"""The protocol that is expected to fail."""


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("protocol", [name for name in ADAPTERS if name != FOR_THE_LAB])
def test_no_schedule_violates_an_invariant(protocol: str) -> None:
    found = run_campaign(adapter(protocol), schedules=SCHEDULES, seed=SEED)
    print(f"\n{found}", end=" ")

    assert not found.broken, str(found)
    assert found.is_conclusive, f"a fault never occurred: {found.missing}"


def test_paxos_abort_does_not_overwrite_a_commit_that_a_crash_took_from_the_row() -> None:
    found = run_campaign(adapter("paxos"), schedules=1, seed=20_376_457)

    assert not found.broken, str(found)
