"""Checks the recorded history and the counts of all queues for `concord verify`. Saves nothing."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import asdict

from coordination.base.observer.guarantee_checks.replay import ReplayResult, retained_events
from coordination.exceptions import CoordinationError
from coordination.kernel.violations import Finding
from coordination.queues.core.events import OBJECT, queue_key, queue_key_of_event
from coordination.queues.observe.checker import (
    QueueAuditState,
    QueueCheckCounts,
    check_counts,
    check_event,
)
from coordination.queues.stores.protocol import MessageCounter


def replay(using: str, counters: Sequence[MessageCounter]) -> ReplayResult:
    """Check all recorded queue events, and the current message counts, for invariant violations.

    The events are read from the database `using`. Each item of `counters` counts the messages in
    one store's queues.
    """
    counts, findings, states = QueueCheckCounts(), list[Finding](), dict[str, QueueAuditState]()
    for event in retained_events(using, OBJECT):
        key = queue_key_of_event(event.name)
        findings += check_event(states.setdefault(key, QueueAuditState(key)), event, counts)
    queues, messages, uncounted = 0, 0, list[str]()
    for counter in counters:
        try:
            for name in counter.names():
                message_counts = counter.count(name)
                key = queue_key(counter.alias, name)
                findings += check_counts(
                    states.setdefault(key, QueueAuditState(key)), message_counts, []
                )
                queues, messages = queues + 1, messages + message_counts.totals.published
                if not message_counts.exact:
                    uncounted.append(f"{key}: too many blocks of messages to count in one step")
        except CoordinationError as error:
            uncounted.append(f"{counter.alias}: {error}")
    return ReplayResult(
        counts=asdict(counts) | {"queues": queues, "messages": messages},
        findings=[each.as_json() for each in findings],
        skipped={"uncounted": uncounted},
        unproven=counts.gaps > 0 or bool(uncounted),
    )
