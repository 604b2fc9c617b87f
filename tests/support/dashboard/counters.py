"""Real observed counters, and factories for counter records."""

import math
import time
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import Any

from django.db.models import F

from coordination import conf, counter, registry
from coordination.base.observer.cursors import CursorMoved
from coordination.base.observer.feed import Feed
from coordination.base.observer.guarantee_checks.comparisons import Comparison, as_evidence
from coordination.base.observer.records import Verdict, Violation
from coordination.counters.observe.auditor import VERDICT
from coordination.counters.observe.records import CounterRecord
from coordination.counters.observe.writer import CounterProjection
from coordination.transactions.observe.writer import TransactionProjection
from tests.support.dashboard.users import make_user
from tests.support.observing.observer_steps import observer_of

STORE = "database"
OPERATOR = ("delete_counter", "acknowledge_violation", "adjust_counter", "reset_counter")


def counter_operator(name: str = "cora") -> Any:
    """Create a user who may adjust, reset and delete counters."""
    return make_user(name, "view_transactionrecord", *OPERATOR, "view_counterrecord", is_staff=True)


def observe() -> None:
    """Project the counter events of the database store, and publish them to the feed."""
    mailbox = conf.current().transactions.mailbox
    assert mailbox is not None
    feed = Feed(registry.redis_store(mailbox), conf.current().node)
    observer = observer_of(TransactionProjection(), CounterProjection(), feed=feed)
    while True:
        with suppress(CursorMoved):
            if observer.step() == 0:
                break
    observer.maintain()


def count(name: str, *amounts: int, **options: Any) -> int:
    """Add each amount to a real counter, observe the events, and return the value."""
    found = counter(name, using=STORE, **options)
    value = 0
    for amount in amounts:
        value = found.add(amount)
    observe()
    return value


def waves(height: int, *, phase: int = 0) -> list[list[int]]:
    """Return five minutes of rates that rise and fall."""
    end = int(time.time()) // 5 * 5
    return [
        [end - (59 - i) * 5, max(0, round(height * (1 + math.sin((i + phase) / 6)) / 2))]
        for i in range(60)
    ]


def record(name: str, value: int, *, store: str = "redis", **fields: Any) -> CounterRecord:
    """Create a record without a real counter. `ago_s` is the age of its last change."""
    at = datetime.now(UTC) - timedelta(seconds=fields.pop("ago_s", 2.0))
    amount = fields.pop("amount", 1)
    last = {
        "kind": "counter.added",
        "op_id": f"order-{len(name)}{abs(value)}",
        "before": value - amount,
        "after": value,
        "node": "orders-web-2",
        "actor": "",
        "reason": "",
        "count": 1,
    }
    values: dict[str, Any] = {
        "key": f"{store} {name}",
        "counter": f"{store} {name}",
        "store": store,
        "name": name,
        "shard": 0,
        "feed_seq": 0,
        "version": 40,
        "edition": 40,
        "writes": 40,
        "value": value,
        "changes": 40,
        "changed_at": at,
        "last": last,
        "rates": [],
        "rows": 1,
        "initial": 0,
        "minimum": None,
        "maximum": None,
        "shards": 1,
        "disputed": "",
        "gap": False,
        "era": 0,
        "cell": {},
    }
    return CounterRecord.objects.create(**values | fields)


def holds(checked: int = 48_211) -> None:
    """Write a fresh HOLDS verdict for the counter history."""
    now = datetime.now(UTC)
    begun = Comparison("redis", 0).advanced(now - timedelta(seconds=42), 500, after="a")
    comparisons = [Comparison(STORE, 0).advanced(now, 21), begun.advanced(now, 99_500)]
    Verdict.objects.update_or_create(
        name=VERDICT,
        defaults={
            "state": "HOLDS",
            "checked": checked,
            "checked_at": datetime.now(UTC),
            "window_start": datetime.now(UTC) - timedelta(hours=3),
            "period_s": 60.0,
            "evidence": {
                "changes": checked,
                "op_ids": checked,
                "gaps": 0,
                "by_hand": 3,
                "dropped": 0,
                **as_evidence(comparisons),
            },
        },
    )


def violate(key: str, sentence: str) -> Violation:
    """Record a violation as the auditor would."""
    evidence = {
        "left": {"value": 51, "version": 40},
        "began": {"value": 88, "version": 41},
        "id": "order-553",
    }
    CounterRecord.objects.filter(key=key).update(disputed=sentence)
    Verdict.objects.filter(name=VERDICT).update(state="VIOLATED", violations=1)
    return Violation.objects.create(
        verdict=VERDICT,
        gid=key,
        branch_seq=1,
        kind="chain_broken",
        sentence=sentence,
        evidence=evidence,
    )


def lift(name: str, height: int) -> None:
    """Give a real counter's record five minutes of high rates."""
    CounterRecord.objects.filter(name=name, shard=0).update(
        rates=waves(height), changes=F("changes")
    )
