"""The format of a counter's znode. Does no I/O."""

import json
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import NamedTuple, Self

from coordination.counters.core.capacity_holds import HoldTotals, hold_totals
from coordination.counters.core.types import NO_BOUNDS, Bounds


class NodeDeletion(NamedTuple):
    """The deletion that made a counter's znode a tombstone."""

    marker: str
    """The unique name of a child znode, which every write to the tombstone checks.

    The znode's own version is not enough, because it restarts when the tombstone is removed.
    """
    version: int
    value: int


@dataclass(frozen=True, slots=True, kw_only=True)
class CounterNode:
    """The data that is stored in a counter's znode, such as its value and version."""

    value: int
    version: int = 0
    bucket: int = 0
    """The number `n` of the znode `o/<n>` (a bucket) that receives the results of new calls.

    A result is saved so that a retry with the same op id can return it. Retries search this bucket
    and the previous one. Older buckets are deleted, which expires their results.
    """
    since_ms: int = 0
    """When the znode that currently collects the results of calls with an op id was created.

    The time is by the ZooKeeper leader's clock, and may be earlier than the actual creation.
    """
    held: Mapping[str, int | None] = field(default_factory=dict)
    """The amounts that prepared transactions have reserved on the counter, by transaction branch.

    An amount is replaced by None once it has been added to the counter.
    """
    deletion: NodeDeletion | None = None
    """The last deletion. It ends with the next version."""
    bounds: Bounds = NO_BOUNDS
    """The saved bounds. They are in a child znode, because 0.9 would misread a new field."""

    @classmethod
    def parse(cls, data: bytes, *, initial: int) -> Self:
        """Parse the result of `packed`. A deleted counter gets the value `initial`."""
        value, version, bucket, since_ms, *optional = json.loads(data)
        deletion = NodeDeletion(optional[1], version, value) if len(optional) > 1 else None
        return cls(
            value=initial if deletion else value,
            version=version,
            bucket=bucket,
            since_ms=since_ms,
            held=optional[0] if optional else {},
            deletion=deletion,
        )

    def packed(self) -> bytes:
        """Serialise the node's data."""
        fields = [self.stored_value, self.version, self.bucket, self.since_ms]
        if self.marker:
            return json.dumps([*fields, self.held, self.marker]).encode()
        return json.dumps([*fields, self.held] if self.held else fields).encode()

    @property
    def marker(self) -> str:
        """The `NodeDeletion.marker` of a deleted counter, and otherwise an empty string."""
        if self.deletion and self.deletion.version == self.version:
            return self.deletion.marker
        return ""

    @property
    def stored_value(self) -> int:
        """The value with which the counter's last event ended."""
        return self.deletion.value if self.deletion and self.marker else self.value

    @property
    def hold_totals(self) -> HoldTotals:
        """The totals that prepared transactions may still subtract from and add to the counter."""
        return hold_totals(amount for amount in self.held.values() if amount is not None)
