"""Create records of operators' manual actions."""

from datetime import UTC, datetime, timedelta

from coordination.observing.records import Intervention

START = datetime(2026, 3, 1, 6, tzinfo=UTC)


def interventions(count: int, *, first: int = 1, **fields) -> None:
    """Create interventions with consecutive ids. Number n happens n minutes after `START`."""
    Intervention.objects.bulk_create(
        Intervention(
            **{
                "event_id": number,
                "at": START + timedelta(minutes=number),
                "actor": ("otto", "vera", "quinn")[number % 3],
                "action": "purge",
                "object": "queue",
                "name": f"redis file:{number}",
                "reason": f"ticket {number}",
            }
            | fields
        )
        for number in range(first, first + count)
    )
