"""A connection to Redis that listens."""

from coordination import clock
from coordination.connections.redis_wire import Wire, WireLost


class Subscription:
    """What a connection hears on its channels while it does nothing else."""

    def __init__(self, wire: Wire) -> None:
        self._wire = wire
        self._cut = False

    def message(self, seconds: float) -> bytes | None:
        """What came within `seconds`, or None; returns early when the connection was cut."""
        if self._cut:
            return None
        try:
            reply = self._wire.next(clock.monotonic() + seconds)
        except WireLost:
            self._cut = True
            return None
        return None if reply is None else reply[-1]

    def messages(self, seconds: float) -> list[bytes]:
        """What came, waiting up to `seconds` for the first; nothing when the connection was cut."""
        first = self.message(seconds)
        if first is None:
            return []
        return [first, *[reply[-1] for reply in self._wire.buffered()]]

    @property
    def cut(self) -> bool:
        """Whether its connection was lost, so that no more can come."""
        return self._cut

    def shut(self) -> None:
        """End the connection from another thread, whose `message` returns at once."""
        self._wire.shut()

    def close(self) -> None:
        """Listen no more."""
        self._cut = True
        self._wire.close()
