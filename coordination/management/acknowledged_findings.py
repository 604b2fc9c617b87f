"""Recognize the findings of `concord verify` that an operator has acknowledged as violations.

A replay renumbers its findings, so they are matched by object, kind and text. Each acknowledged
violation excuses one finding.
"""

import re
from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Any

from coordination.caches.core.staleness_check import MISSING
from coordination.counters.core.events import counter_key, parse_counter_key
from coordination.observing.losses.reports import VERDICTS
from coordination.observing.records import Violation
from coordination.queues.observe.checker import QueueViolationKind

_SHARD = re.compile(r"^Row \d+: ")
_BALANCES = (QueueViolationKind.UNBALANCED, MISSING)
"""The kinds whose text goes on, after a colon, with details that change over time."""


def unacknowledged(
    using: str, object_type: str, findings: Sequence[Mapping[str, Any]]
) -> list[Mapping[str, Any]]:
    """Return the findings about one type of object, such as "lock", that are not acknowledged."""
    if not findings:
        return []
    rows = Violation.objects.using(using).filter(
        verdict=VERDICTS[object_type], acknowledged_at__isnull=False
    )
    excused = Counter(_identity(*row) for row in rows.values_list("gid", "kind", "sentence"))
    remaining = []
    for finding in findings:
        key = finding["key"]
        if object_type == "counter":  # a shard's violation is filed under its counter
            key = counter_key(*parse_counter_key(key)[:2])
        identity = _identity(key, finding["kind"], finding["sentence"])
        excused[identity] -= 1
        if excused[identity] < 0:
            remaining.append(finding)
    return remaining


def _identity(key: str, kind: str, sentence: str) -> tuple[str, str, str]:
    text = _SHARD.sub("", sentence)
    return key, kind, text.partition(": ")[0] if kind in _BALANCES else text
