"""Finds counter events that repeat the op id (idempotency key) of an earlier event. Does no I/O."""

from __future__ import annotations

from coordination.kernel.events import StoreEvent


class RecentOpIds:
    """Remembers the unexpired op ids of at least the last `capacity` events.

    It holds at most twice as many, and those of about two TTLs. Each takes about 250 bytes.
    """

    def __init__(self, *, ttl_ms: int, capacity: int) -> None:
        self._ttl_us, self._capacity = ttl_ms * 1_000, capacity
        # Each maps the hash of an op id to the version and time of the event that first had it.
        self._newer: dict[int, tuple[int, int]] = {}
        self._older: dict[int, tuple[int, int]] = {}
        self._latest_us = self._older_expires_us = 0

    def check(self, event: StoreEvent) -> str:
        """Remember the event's op id. Return a text that names its earlier event, or else "".

        A store may count an op id again after its TTL, and after the store has lost events. An
        event that is checked a second time is not its own duplicate.
        """
        op_id = event.data.get("id")
        if not isinstance(op_id, str):
            return ""
        key = hash((event.name, event.era, op_id))
        first = self._newer.get(key) or self._older.get(key)
        if first is not None and event.at_us - first[1] < self._ttl_us:
            return f"recorded as event {first[0]} before" if first[0] < event.version else ""
        # The events of different stores are not in time order.
        self._latest_us = max(self._latest_us, event.at_us)
        if len(self._newer) >= self._capacity or self._latest_us >= self._older_expires_us:
            self._older, self._newer = self._newer, {}
            self._older_expires_us = self._latest_us + self._ttl_us
        self._newer[key] = event.version, event.at_us
        return ""

    def expire(self, *, now_us: int) -> None:
        """Drop all op ids if even the latest has expired. Every event up to `now_us` is checked."""
        if now_us - self._latest_us >= self._ttl_us:
            self._older, self._newer = {}, {}
