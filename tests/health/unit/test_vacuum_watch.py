"""When the holder of the oldest snapshot is old enough to be reported."""

import pytest

from coordination.health.rules.vacuum_problems import DeadRows, VacuumWatch
from coordination.health.types import Problem

NEW = DeadRows(total=90_000, at_last_analyze=0)
LEFT = DeadRows(total=90_000, at_last_analyze=90_000)
HOLDER = {
    "kind": "session",
    "name": "7",
    "xid": "100",
    "user": "backup",
    "application": "pg_dump",
    "database": "shop",
    "age_ms": None,
    "transactions": 900,
}


@pytest.mark.parametrize(
    ("holder", "dead", "is_reported"),
    [
        ({"age_ms": 61_000}, NEW, True),
        ({"age_ms": 30_000}, LEFT, False),
        ({"age_ms": 900_000, "transactions": 2}, LEFT, False),
        ({}, NEW, False),
        ({}, LEFT, True),
    ],
)
def test_a_single_sample(holder, dead, is_reported):
    assert any(VacuumWatch("default").update(HOLDER | holder, dead, 0)) is is_reported


def test_a_holder_of_unknown_age_is_timed_from_its_appearance():
    watch = VacuumWatch("default")

    assert not any(watch.update(None, LEFT, 0))
    assert not any(watch.update(HOLDER, LEFT, 100_000))
    assert any(watch.update(HOLDER, LEFT, 160_000))
    assert not any(watch.update(HOLDER | {"xid": "200"}, LEFT, 165_000))


def test_a_branch_of_concord_is_never_rolled_back_by_hand():
    branch = HOLDER | {"kind": "prepared", "name": f"cc:shop-key-{'0' * 32}:1"}

    (problem,) = VacuumWatch("default").update(branch, LEFT, 0)

    described = Problem.from_raw(problem)
    assert "ROLLBACK" not in str(described.fix)
    assert "concord resolve shop-" in described.command
