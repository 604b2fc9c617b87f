"""The mutual exclusion checker finds injected violations and passes correct histories."""

from __future__ import annotations

import json

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from coordination.kernel.events import StoreEvent
from coordination.kernel.timestamps import from_us
from coordination.kernel.violations import Finding
from coordination.locks.core.events import NODE_DELETED
from coordination.locks.observe.checker import (
    LockAuditCounts,
    LockAuditState,
    LockViolationKind,
    check_event,
)
from coordination.locks.observe.holder_differences import find_difference, report_difference
from coordination.locks.stores.event_source import StoredHolder, StoredLock
from tests.support.locks.lock_histories import BEGIN_US, KEY, SECOND, History, histories, renumbered


def judged(
    events: list[StoreEvent], watch: LockAuditState | None = None
) -> tuple[list[Finding], LockAuditCounts]:
    watch, counts, found = watch or LockAuditState(KEY), LockAuditCounts(), list[Finding]()
    for event in events:
        found += check_event(watch, event, counts)
    return found, counts


def broken(history: History) -> list[LockViolationKind]:
    return [finding.kind for finding in judged(history.events)[0]]


@settings(deadline=None)
@given(histories())
def test_correct_history_passes(events: list[StoreEvent]) -> None:
    findings, counts = judged(events)

    assert findings == []
    assert (counts.gaps, counts.unreadable) == (0, 0)
    assert counts.grants == sum(event.kind == "lock.granted" for event in events)


@pytest.mark.cases(quick=0)
@settings(deadline=None)
@given(histories(), st.data())
def test_checker_can_resume_at_any_event(events: list[StoreEvent], data: st.DataObject) -> None:
    cut = data.draw(st.integers(0, len(events)))
    watch = LockAuditState(KEY)
    first, _ = judged(events[:cut], watch)
    again = LockAuditState.from_json(KEY, watch.version, json.loads(json.dumps(watch.as_json())))
    second, _ = judged(events, again)
    whole = LockAuditState(KEY)
    judged(events, whole)

    assert first == second == []
    assert again == whole


@settings(deadline=None)
@given(histories(), st.data())
def test_lost_events_count_as_a_gap_and_not_a_violation(
    events: list[StoreEvent], data: st.DataObject
) -> None:
    lost = data.draw(st.integers(0, len(events) - 1))
    findings, counts = judged([*events[:lost], *events[lost + 1 :]])

    assert findings == []
    assert counts.gaps == (1 if 0 < lost < len(events) - 1 else 0)


@settings(deadline=None)
@given(histories(), st.data())
def test_missing_release_is_reported_at_the_next_grant(
    events: list[StoreEvent], data: st.DataObject
) -> None:
    """This simulates a store that grants a lock while it is held."""
    ends = [
        number
        for number, event in enumerate(events)
        if event.kind in ("lock.released", "lock.forced") and followed_by_overlap(events, number)
    ]
    if not ends:
        return
    left_out = data.draw(st.sampled_from(ends))
    spoilt = renumbered([*events[:left_out], *events[left_out + 1 :]])

    assert LockViolationKind.OVERLAP in [finding.kind for finding in judged(spoilt)[0]]


def followed_by_overlap(events: list[StoreEvent], end: int) -> bool:
    """Return whether another exclusive grant starts within the lease that `events[end]` ended
    early.
    """
    id_ = events[end].data["id"]
    held = [event for event in events[:end] if event.data["id"] == id_ and "until" in event.data]
    if not any(event.kind == "lock.granted" for event in held):
        return False
    until = from_us(held[-1].data["until"])
    return any(
        event.kind == "lock.granted"
        and event.data["mode"] == "exclusive"
        and event.data["id"] != id_
        and event.at < until
        for event in events[end:]
    )


def test_overlap_finding_names_both_holders_and_intervals() -> None:
    history = History().granted(0, "a", 5).granted(10, "b", 7)
    (finding,), counts = judged(history.events)

    assert finding.kind is LockViolationKind.OVERLAP
    assert finding.sentence == (
        f"owner-b acquired the lock (token 7) at {at(10)} while owner-a held it (token 5)"
    )
    first, second = finding.evidence["holds"]
    assert (first["owner"], first["token"], second["owner"]) == ("owner-a", 5, "owner-b")
    assert first["until"] == from_us(BEGIN_US + 30 * SECOND).isoformat()
    assert counts.grants == 2


def after_zookeeper_holders(mode: str, limit: int) -> History:
    """Return a history in which c is granted, although a and b seem to leave no room for it."""
    history = History(session_bound=True)
    history.granted(0, "a", 5, mode=mode, limit=limit).granted(1, "b", 6, mode=mode, limit=limit)
    return history.granted(2, "c", 7, mode="exclusive" if mode == "shared" else mode, limit=limit)


@pytest.mark.parametrize("proof", ["renewed", "released", "expired", "forced"])
@pytest.mark.parametrize(
    ("mode", "limit", "dead", "overlaps"),
    [
        ("shared", 1, "ab", 0),
        ("shared", 1, "a", 1),
        ("shared", 1, "", 1),
        ("permit", 2, "a", 0),
        ("permit", 2, "b", 0),
        ("permit", 2, "", 1),
    ],
)
def test_zookeeper_overlap_counts_only_holders_that_were_still_there(
    proof: str, mode: str, limit: int, dead: str, overlaps: int
) -> None:
    history, state = after_zookeeper_holders(mode, limit), LockAuditState(KEY)
    for holder in "ab":
        if holder in dead:
            history.add("expired", 3, holder, reason="session ended")
        else:
            history.add(proof, 3, holder, until=BEGIN_US + 60 * SECOND)

    findings, counts = judged(history.events, state)

    assert [each.kind for each in findings] == [LockViolationKind.OVERLAP] * overlaps
    assert (state.suspected, counts.unreadable) == ([], 0)


def test_grants_after_a_dead_zookeeper_holder_do_not_pile_up() -> None:
    history, state = History(session_bound=True).granted(0, "dead", 1), LockAuditState(KEY)
    for token in range(2, 100):
        history.granted(1, str(token), token).released(1, str(token), token)

    assert judged(history.events, state)[0] == []
    assert len(state.suspected) == 1


def at(seconds: float) -> str:
    return from_us(BEGIN_US + round(seconds * SECOND)).strftime("%H:%M:%S.%f")


PLANTED: dict[str, tuple[History, LockViolationKind]] = {
    "a renewed lease still lasts": (
        History().granted(0, "a", 5, ttl=5).renewed(4, "a", 5, ttl=5).granted(6, "b", 7),
        LockViolationKind.OVERLAP,
    ),
    "a writer beside a reader": (
        History().granted(0, "a", 5, mode="shared").granted(1, "b", 6),
        LockViolationKind.OVERLAP,
    ),
    "a reader beside a writer": (
        History().granted(0, "a", 5).granted(1, "b", 6, mode="shared"),
        LockViolationKind.OVERLAP,
    ),
    "one permit too many": (
        History()
        .granted(0, "a", 5, mode="permit", limit=2)
        .granted(1, "b", 6, mode="permit", limit=2)
        .granted(2, "c", 7, mode="permit", limit=2),
        LockViolationKind.OVERLAP,
    ),
    "a claim that is taken up beside a holder": (
        History().handed(0, "a", 5).granted(0.1, "b", 6).granted(0.2, "a", 5),
        LockViolationKind.OVERLAP,
    ),
    "a token changed in the store": (
        History().granted(0, "a", 5).released(1, "a", 4),
        LockViolationKind.STRAYED,
    ),
    "a token given twice": (
        History().granted(0, "a", 5).released(1, "a", 5).granted(2, "b", 5),
        LockViolationKind.TOKEN_REPEATED,
    ),
    "the same grant given twice": (
        History().granted(0, "a", 5).granted(1, "a", 5),
        LockViolationKind.TOKEN_REPEATED,
    ),
    "a token that falls": (
        History().granted(0, "a", 5).released(1, "a", 5).granted(2, "b", 4),
        LockViolationKind.TOKEN_FELL,
    ),
    "a claim with a token that falls": (
        History().granted(0, "a", 5).released(1, "a", 5).handed(2, "b", 4),
        LockViolationKind.TOKEN_FELL,
    ),
    "a lease that had ended renewed": (
        History().granted(0, "a", 5, ttl=5).renewed(6, "a", 5),
        LockViolationKind.AFTER_LOSS,
    ),
    "a lock taken away given back": (
        History().granted(0, "a", 5).add("forced", 1, "a", 5).released(2, "a", 5),
        LockViolationKind.AFTER_LOSS,
    ),
    "an expired lock renewed": (
        History().granted(0, "a", 5, ttl=5).expired(6, "a", 5).renewed(7, "a", 5),
        LockViolationKind.AFTER_LOSS,
    ),
    "given back by one who never had it": (
        History().granted(0, "a", 5).released(1, "b", 6),
        LockViolationKind.AFTER_LOSS,
    ),
}


@pytest.mark.parametrize("case", PLANTED)
def test_injected_violation_is_found(case: str) -> None:
    history, kind = PLANTED[case]

    assert broken(history) == [kind]


def test_every_violation_kind_has_a_test_case() -> None:
    assert {kind for _, kind in PLANTED.values()} == set(LockViolationKind)


@pytest.mark.parametrize(
    "history",
    [
        History().granted(0, "a", 5, ttl=5).granted(5, "b", 6),
        History().granted(0, "a", 5).add("forced", 1, "a", 5).granted(1, "b", 6),
        History().handed(0, "a", 5).expired(2, "a", 5).handed(2, "b", 6).granted(2.1, "b", 6),
        History().granted(0, "a", 5).released(1, "a", 5).handed(1, "b", 0).granted(2, "b", 6),
        History().granted(0, "a", 5, mode="shared").granted(1, "b", 6, mode="shared"),
        History().granted(0, "a", 5, mode="party", limit=2).granted(0, "b", 6, mode="party"),
        History().granted(0, "a", 5).add("release_refused", 1, "old"),
        History().add("released", 0, "x", 5) and History().waiting(0, "x").add("gave_up", 1, "x"),
    ],
)
def test_unusual_but_valid_histories_pass(history: History) -> None:
    assert broken(history) == []


def test_only_token_order_is_checked_across_lost_events() -> None:
    history = History().granted(0, "a", 5)
    history.era = 1
    history.granted(1, "b", 6).granted(2, "c", 4, mode="shared")
    findings, counts = judged(history.events)

    assert [finding.kind for finding in findings] == [
        LockViolationKind.TOKEN_FELL,
        LockViolationKind.OVERLAP,
    ]
    assert counts.gaps == 1


def test_all_rules_are_checked_again_after_a_snapshot() -> None:
    history = History().granted(0, "a", 5)
    history.era = 1
    told = {
        "id": "b",
        "token": 6,
        "mode": "exclusive",
        "limit": 1,
        "owner": "owner-b",
        "since": from_us(BEGIN_US).isoformat(),
        "until": from_us(BEGIN_US + 30 * SECOND).isoformat(),
        "state": "held",
    }
    history.add("resynced", 1, "", holders=[told], waiters=[]).granted(2, "c", 7)

    assert broken(history) == [LockViolationKind.OVERLAP]


@pytest.mark.parametrize("has_history", [True, False])
@pytest.mark.parametrize("id_", ["twin", "a"], ids=["added", "changed"])
def test_snapshot_does_not_excuse_a_holder_that_contradicts_the_history(id_, has_history):
    history = History().granted(0, "a", 5) if has_history else History()
    holder = {"id": id_, "token": 9, "mode": "exclusive", "limit": 1, "owner": "owner-a"}
    until_us = BEGIN_US + 30 * SECOND
    times = {"since": from_us(BEGIN_US).isoformat(), "until": from_us(until_us).isoformat()}
    history.add("resynced", 1, "", holders=[holder | times | {"state": "held"}], waiters=[])
    state = LockAuditState(KEY)
    judged(history.events, state)

    stored = StoredLock([StoredHolder(**holder, until_us=until_us)])
    findings = report_difference(find_difference(state, stored, now_us=BEGIN_US), state)

    assert [each.kind for each in findings] == ([LockViolationKind.STRAYED] if has_history else [])


@pytest.mark.parametrize(
    ("at_s", "era", "is_lost"),
    [(1, 0, True), (60, 0, True), (3600, 0, False), (1, 1, False)],
    ids=["held", "just expired", "long expired", "after a gap"],
)
def test_snapshot_does_not_excuse_a_missing_holder(at_s, era, is_lost):
    history = History().granted(0, "a", 5, ttl=30)
    history.era = era
    state = LockAuditState(KEY)
    judged(history.add("resynced", at_s, "", holders=[], waiters=[]).events, state)

    difference = find_difference(state, StoredLock([]), now_us=BEGIN_US + at_s * SECOND)
    report_difference(difference, state)

    assert (bool(state.lost), state.holds) == (is_lost, {})


def test_deleted_node_is_a_loss_also_after_a_snapshot():
    history = History().granted(0, "a", 5)
    history.add("resynced", 1, "", holders=[], waiters=[], session_bound=True)
    state = LockAuditState(KEY)
    judged(history.events, state)
    assert (state.lost, state.holds) == ({}, {})

    judged(history.add("expired", 2, "a", 5, reason=NODE_DELETED).events, state)
    assert state.lost == {"locks": 1}


def test_unreadable_event_is_counted_and_skipped() -> None:
    history = History().granted(0, "a", 5).add("granted", 1, "b", 6).released(2, "b", 6)
    findings, counts = judged(history.granted(3, "c", 7).events)

    assert counts.unreadable == 1
    assert [finding.kind for finding in findings] == [LockViolationKind.OVERLAP]


def test_findings_of_a_resource_are_numbered() -> None:
    history = History()
    for number in range(4):
        history.granted(number, f"c{number}", 10 - number)

    findings, _ = judged(history.events)
    assert [finding.ordinal for finding in findings] == list(range(1, len(findings) + 1))
