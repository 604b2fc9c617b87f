"""The queue operations that RabbitMQ does not support. They fail without any I/O."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence

from coordination.exceptions import NotSupportedByStore
from coordination.queues.core.capability_errors import unsupported
from coordination.queues.core.types import (
    Capability,
    Declaration,
    MessageState,
    PeekedMessage,
    ScannedMessage,
)


class UnsupportedOperations:
    """Mixin with the `QueueStore` methods that RabbitMQ cannot implement."""

    alias: str

    def peek(self, queue: Declaration, *, state: MessageState, limit: int) -> list[PeekedMessage]:
        """Raise NotSupportedByStore: RabbitMQ cannot show messages without delivering them."""
        raise unsupported(Capability.PEEK, queue=queue.name, store=self.alias)

    def newest(self, queue: Declaration, *, limit: int) -> list[ScannedMessage]:
        """Raise NotSupportedByStore: RabbitMQ reads a queue only from its head."""
        raise unsupported(Capability.PEEK, queue=queue.name, store=self.alias)

    def locate(self, queue: Declaration, ids: Collection[str]) -> Iterator[ScannedMessage]:
        """Raise NotSupportedByStore: RabbitMQ cannot look up a message by its id."""
        raise unsupported(Capability.PEEK, queue=queue.name, store=self.alias)

    def last_seq(self, queue: Declaration) -> int:
        """Raise NotSupportedByStore: RabbitMQ gives messages no sequence numbers."""
        raise unsupported(Capability.PEEK, queue=queue.name, store=self.alias)

    def first_cursor(self, last_seq: int) -> str:
        """Raise NotSupportedByStore, because RabbitMQ does not number its messages.

        Other stores use those numbers to keep a move or purge from affecting newer messages.
        """
        raise NotSupportedByStore(
            f"Store {self.alias!r} does not number its messages. Omit `last_seq`.", store=self.alias
        )

    def pick(
        self,
        queue: Declaration,
        message: str,
        *,
        to: Declaration | None,
        op: str,
        dead_letters_of: str | None = None,
        metadata: Mapping[str, str],
        deadline_ms: int | None = None,
    ) -> bool:
        """Raise NotSupportedByStore: RabbitMQ cannot move or delete a single message by its id."""
        raise unsupported(Capability.PICK, queue=queue.name, store=self.alias)

    def make_due(self, queue: Declaration, ids: Sequence[str]) -> set[str]:
        """Raise NotSupportedByStore: RabbitMQ cannot reach a message in a delay queue."""
        raise unsupported(Capability.PICK, queue=queue.name, store=self.alias)

    def pause(
        self, queue: Declaration, *, publishing: bool, consuming: bool, metadata: Mapping[str, str]
    ) -> None:
        """Raise NotSupportedByStore: a RabbitMQ queue cannot be paused."""
        raise unsupported(Capability.PAUSE, queue=queue.name, store=self.alias)
