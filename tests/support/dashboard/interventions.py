"""Create audit log entries at chosen times, without their hash chain."""

from datetime import UTC, datetime, timedelta

from coordination.security.audit.tables import AuditEntry

START = datetime(2026, 3, 1, 6, tzinfo=UTC)


def interventions(count: int, *, first: int = 1, **fields) -> None:
    """Create entries with consecutive numbers. Number n happens n minutes after `START`."""
    AuditEntry.objects.bulk_create(
        AuditEntry(
            **{
                "number": number,
                "at": START + timedelta(minutes=number),
                "status": "imported",
                "source": f"intervention:{number + 1000}",
                "actor": ("otto", "vera", "quinn")[number % 3],
                "action": "purge_queue",
                "object": "queue",
                "name": f"file:{number}",
                "reason": f"ticket {number}",
                "before": {"store": "redis"},
            }
            | fields
        )
        for number in range(first, first + count)
    )


def every_result() -> None:
    """Create six actions, each with another result."""
    interventions(1, first=101)
    interventions(1, first=102, status="started", entry_point="task", address="orders@web-2")
    denied = {"error": "You need the permission coordination.purge_queue."}
    interventions(
        1, first=103, status="refused", entry_point="admin", address="192.0.2.7", **denied
    )
    results = {
        "failed": {"error": "StoreUnavailable: Redis did not respond within 5 s."},
        "unknown": {"error": "OutcomeUnknown: the connection was lost after the request."},
        "done": {"after": {"released_tokens": [1798034411]}},
    }
    for number, (status, result) in zip((104, 106, 108), results.items(), strict=True):
        fields = {"action": "force_release_lock", "object": "lock", "name": "order:42"}
        fields |= {"entry_point": "dashboard", "address": "198.51.100.23"}
        fields["before"] = {"store": "redis", "kind": "lock", "tokens": [1798034411]}
        interventions(1, first=number, status="started", **fields)
        interventions(1, first=number + 1, status=status, intent_id=number, **fields | result)
