"""Transactions in every state, for appearance tests and screenshots."""

from datetime import UTC, datetime, timedelta

from coordination.base.observer.records import Verdict, Violation
from examples.bank import seed_data
from tests.support.dashboard.transactions import (
    Story,
    applying,
    heuristic,
    in_doubt,
    many,
    observe,
)

HISTORY = 300


def lively() -> dict[str, Story]:
    """Create five minutes of transactions, including an in-doubt, a failing and a heuristic one."""
    shown = {
        "doubt": in_doubt(),
        "applying": applying(),
        "astray": heuristic(),
    }
    shown["doubt"].resolved("retry", actor="m.keller", reason="database bank_b is back, OPS-3381")
    voting = [Story(name="bank.balance", ago_s=0.3), Story(name="bank.amalgamate", ago_s=0.2)]
    observe(*many(HISTORY, ago_s=296), *shown.values(), *voting)
    seed_data.seed(200)
    verdict(state="HOLDS", checked=9_604)
    return shown


def broken(astray: Story) -> None:
    """Record an atomicity violation for a heuristic transaction."""
    Violation.objects.create(
        verdict="atomicity",
        gid=astray.gid,
        branch_seq=2,
        kind="heuristic",
        sentence="bank.b.deposit on bank_b ended as heuristic_rollback, outcome committed",
        evidence={
            "database": "bank_b",
            "participant": "bank.b.deposit",
            "outcome": "committed",
            "vote": "yes",
            "actual": "heuristic_rollback",
            "witness": None,
            "prepared": False,
        },
    )
    verdict(state="VIOLATED", checked=9_605, violations=1)


def verdict(**fields: object) -> None:
    """Write an atomicity verdict that stays fresh for the whole test."""
    now = datetime.now(UTC)
    databases = {
        name: {"seen": True, "reason": "", "prepared": prepared}
        for name, prepared in (("bank_a", 1), ("bank_b", 0))
    }
    Verdict.objects.update_or_create(
        name="atomicity",
        defaults={
            "checked_at": now,
            "window_start": now - timedelta(hours=3),
            "period_s": 60.0,
            "evidence": {"databases": databases, "unaudited": 2, "unseen_branches": 0},
            **fields,
        },
    )
