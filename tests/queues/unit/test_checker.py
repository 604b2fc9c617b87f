"""Which event histories and message counts violate the queue invariants."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from coordination.kernel.events import StoreEvent
from coordination.kernel.timestamps import to_us
from coordination.kernel.violations import Finding
from coordination.queues.core.message_counts import QueueCounts
from coordination.queues.core.types import QueueTotals
from coordination.queues.observe.checker import (
    MessageAuditState,
    QueueAuditState,
    QueueCheckCounts,
    QueueViolationKind,
    check_counts,
    check_event,
    was_rolled_back,
)

BEGUN = datetime(2026, 11, 23, 12, tzinfo=UTC)


class History:
    """Feeds the checker the events of one queue, one second apart."""

    def __init__(self, *, numbered: bool = True) -> None:
        self.watch, self.counts = QueueAuditState("redis a"), QueueCheckCounts()
        self.findings: list[Finding] = []
        self._numbered, self._number, self._version = numbered, 0, 0
        self.era = 0

    def emit(self, what: str, *ids: str, **data: Any) -> History:
        self._number += 1
        self._version += 1
        at = BEGUN + timedelta(seconds=self._number)
        if what == "taken":
            data = {"attempts": [1] * len(ids), "until": 10**18, "op": f"op{self._number}"} | data
        version = {"version": self._version} if self._numbered else {}
        event = StoreEvent(
            kind=f"message.{what}",
            object="queue",
            name=f"redis a {self._number}",
            version=1,
            at_us=to_us(at),
            node="n",
            data={"ids": list(ids), "era": self.era} | version | data,
        )
        self.findings += check_event(self.watch, event, self.counts)
        return self

    def skip(self) -> History:
        """Simulate a lost event."""
        self._version += 1
        return self

    @property
    def kinds(self) -> list[QueueViolationKind]:
        return [each.kind for each in self.findings]


def history_of(kinds: Iterable[str]) -> History:
    history = History()
    for word in kinds:
        history.emit(word, "m")
    return history


@pytest.mark.parametrize(
    "kinds",
    [
        "published taken acked",
        "published taken retried taken acked",
        "published taken lapsed taken acked",
        "published taken released taken extended acked",
        "published taken died",
        "published expired",
        "published purged",
        "published moved arrived taken acked",
        "buried taken acked",
        "published taken acked published taken acked",
        "published taken acked refused",
        "taken acked",
        "acked",
    ],
)
def test_valid_histories_have_no_violation(kinds: str) -> None:
    assert history_of(kinds.split()).kinds == []


@pytest.mark.parametrize(
    ("kinds", "kind"),
    [
        ("published taken acked acked", QueueViolationKind.ACKED_TWICE),
        ("published taken acked taken", QueueViolationKind.AFTER_ACK),
        ("published taken acked retried", QueueViolationKind.AFTER_ACK),
        ("published taken acked lapsed", QueueViolationKind.AFTER_ACK),
        ("published taken acked died", QueueViolationKind.AFTER_ACK),
        ("published taken acked extended", QueueViolationKind.AFTER_ACK),
        ("published taken acked moved", QueueViolationKind.AFTER_ACK),
        ("published taken taken", QueueViolationKind.DELIVERED_TWICE),
    ],
)
def test_effect_after_ack_and_double_delivery_are_violations(
    kinds: str, kind: QueueViolationKind
) -> None:
    history = history_of(kinds.split())
    (finding,) = history.findings

    assert finding.kind is kind
    assert "message m " in finding.sentence
    assert finding.ordinal == 1


def test_each_message_of_an_event_is_checked_separately() -> None:
    history = History().emit("taken", "a", "b", "c").emit("acked", "a", "b").emit("acked", "b", "c")

    assert history.kinds == [QueueViolationKind.ACKED_TWICE]
    assert "message b " in history.findings[0].sentence
    assert (history.counts.taken, history.counts.acked) == (3, 4)


def test_no_violation_is_reported_across_a_gap() -> None:
    history = (
        history_of(["published", "taken", "acked"]).skip().emit("taken", "m").emit("acked", "m")
    )
    assert (history.kinds, history.counts.gaps) == ([], 1)
    history.era = 1
    history.emit("acked", "m")
    assert (history.kinds, history.counts.gaps) == ([], 2)
    history.emit("acked", "m")
    assert history.kinds == [QueueViolationKind.ACKED_TWICE]


def test_unnumbered_events_have_no_gaps() -> None:
    history = History(numbered=False).emit("published", "m").skip().emit("taken", "m")
    assert (history.counts.gaps, history.kinds) == (0, [])


def test_history_may_start_at_any_version() -> None:
    history = History()
    history.skip().skip().emit("acked", "m")
    assert (history.counts.gaps, history.kinds) == (0, [])


def test_unreadable_event_discards_message_states() -> None:
    history = history_of(["published", "taken", "acked"])
    history.emit("taken", "m", attempts="what")
    assert (history.kinds, history.counts.unreadable, history.watch.messages) == ([], 1, {})


def test_audit_state_round_trips_through_json() -> None:
    watch = history_of(["published", "taken"]).watch
    watch.missing, watch.came = 2, 7
    again = QueueAuditState.from_json("redis a", watch.as_json())

    assert again.messages == {}
    assert again.as_json() == watch.as_json()
    assert watch.messages["m"] == MessageAuditState(
        acked=False, attempt=1, taker="op2", until_us=10**18, at_us=watch.messages["m"].at_us
    )


def counts_of(**changed: Any) -> QueueCounts:
    totals = {
        word: changed.pop(word) for word in list(changed) if word in QueueTotals.__annotations__
    }
    values = {"held": 0, "at_us": 1_000_000, "store": "redis", "queue": "a"} | changed
    return QueueCounts(**{"deliverable": values["held"], **values}, totals=QueueTotals(**totals))


@pytest.mark.parametrize(
    "counted",
    [
        counts_of(),
        counts_of(published=5, acked=3, held=2),
        counts_of(published=5, dead=1, expired=1, purged=1, moved_out=1, held=1),
        counts_of(moved_in=3, redriven=1, moved_out=2, acked=1, held=1),
        counts_of(published=5, held=5, deliverable=5, version=9),
    ],
)
def test_balanced_counts_have_no_violation(counted: QueueCounts) -> None:
    assert check_counts(QueueAuditState("redis a"), counted, []) == []


def test_missing_message_is_reported_once_with_its_id() -> None:
    watch = QueueAuditState("redis a")
    (finding,) = check_counts(watch, counts_of(published=5, acked=3, held=1), ["m1"])

    assert finding.kind is QueueViolationKind.UNBALANCED
    assert finding.sentence.endswith("moved: m1")
    assert finding.evidence["census"]["missing"] == 1
    assert check_counts(watch, counts_of(published=6, acked=3, held=2), []) == []
    (second,) = check_counts(watch, counts_of(published=6, acked=3, held=1), [])
    assert second.ordinal == 2


def test_surplus_message_is_a_violation() -> None:
    (finding,) = check_counts(QueueAuditState("redis a"), counts_of(published=1, held=3), [])
    assert (
        finding.sentence
        == "2 messages are in the queue without having been published or moved to it"
    )


def test_undeliverable_message_is_a_violation() -> None:
    (finding,) = check_counts(
        QueueAuditState("redis a"), counts_of(published=2, held=2, deliverable=1), []
    )
    assert finding.kind is QueueViolationKind.UNDELIVERABLE


def test_inexact_count_is_not_a_violation() -> None:
    assert (
        check_counts(QueueAuditState("redis a"), counts_of(published=9, held=3, exact=False), [])
        == []
    )


def test_decreasing_totals_are_detected_as_a_store_rollback() -> None:
    watch = QueueAuditState("redis a", version=9)
    check_counts(watch, counts_of(published=5, held=5, version=9), [])

    assert not was_rolled_back(watch, counts_of(published=6, held=6, version=10))
    assert was_rolled_back(watch, counts_of(published=4, held=4, version=8))
    assert was_rolled_back(watch, counts_of())
