"""Create audit log entries at chosen times, without their hash chain."""

from datetime import UTC, datetime, timedelta

from coordination.audit.tables import AuditEntry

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
