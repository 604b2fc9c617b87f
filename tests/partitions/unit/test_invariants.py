"""Each check of the partition tests reports the fault that it looks for, and only that."""

from dataclasses import replace

import pytest

from tests.support.partitions.history import Entry, Kind
from tests.support.partitions.invariants import FinalState, violations


def entry(kind, key, *, during=(0, 1), **facts):
    return Entry(kind=kind, client=1, started=during[0], ended=during[1], key=key, **facts)


HISTORY = [
    entry(Kind.GRANTED, 0, token=10, during=(0, 1)),
    # This reply arrived late, after the next grant.
    entry(Kind.GRANTED, 0, token=20, during=(2, 9)),
    entry(Kind.GRANTED, 0, token=30, during=(3, 4)),
    entry(Kind.GRANTED, 1, token=5, during=(10, 11)),
    entry(Kind.WRITTEN, 0, token=10, value=1),
    entry(Kind.WRITTEN, 0, token=30, value=3),
    entry(Kind.REJECTED, 0, token=20),
    entry(Kind.WRITTEN, 1, token=5, value=3),
    entry(Kind.CONFIRMED, "letter"),
    entry(Kind.DELIVERED, "letter"),
    entry(Kind.DELIVERED, "letter"),
    entry(Kind.DELIVERED, "unconfirmed letter"),
    entry(Kind.COMMITTED, "paid"),
    entry(Kind.ABORTED, "cancelled"),
    entry(Kind.UNAVAILABLE, "StoreUnavailable()"),
]
STATE = FinalState(
    row_values={0: 4, 1: 3},
    receipts=({"paid", "unanswered"}, {"paid", "unanswered"}),
    cents_gained=0,
    prepared=[],
    verdicts={"atomicity": "HOLDS", "queue_balance": "UNPROVEN"},
)


def broken_rules(entries, state):
    return [rule for rule, _ in violations(entries, state)]


def test_late_replies_duplicates_and_unknown_outcomes_break_no_rule():
    assert broken_rules(HISTORY, STATE) == []


@pytest.mark.parametrize(
    ("rule", "added"),
    [
        ("token fell", entry(Kind.GRANTED, 0, token=15, during=(5, 6))),
        ("token fell", entry(Kind.GRANTED, 0, token=30, during=(3, 4))),
        ("stale write accepted", entry(Kind.WRITTEN, 0, token=20, value=4)),
        ("write lost", entry(Kind.WRITTEN, 0, token=40, value=3)),
        ("write lost", entry(Kind.WRITTEN, 0, token=40, value=5)),
        ("confirmed message lost", entry(Kind.CONFIRMED, "parcel")),
        ("reported commit lost", entry(Kind.COMMITTED, "forgotten")),
        ("reported abort applied", entry(Kind.ABORTED, "unanswered")),
        ("unexpected error", entry(Kind.CRASHED, "KeyError")),
    ],
)
def test_fault_in_the_history_is_reported(rule, added):
    assert broken_rules([*HISTORY, added], STATE) == [rule]


@pytest.mark.parametrize(
    ("rule", "changes"),
    [
        ("transfer half applied", {"receipts": ({"paid"}, set())}),
        ("money not conserved", {"cents_gained": -1}),
        ("prepared transaction left", {"prepared": ["cc:paid"]}),
        ("verdict violated", {"verdicts": {"atomicity": "VIOLATED"}}),
    ],
)
def test_fault_in_the_final_state_is_reported(rule, changes):
    assert broken_rules(HISTORY, replace(STATE, **changes)) == [rule]
