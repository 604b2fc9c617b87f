"""The consistency level of cache reads in the current context."""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar

from coordination.caches.core.types import LocalCopy, ReadLevel
from coordination.exceptions import InvalidArgument
from coordination.kernel.suggestions import unknown_message


class SessionTicket:
    """The newest changes that a session has read or written. Its reads return nothing older."""

    def __init__(self, numbers: Mapping[int, int] | None = None) -> None:
        """Start a session, or continue one from `numbers`: each shard's newest change."""
        self.numbers = dict(numbers or {})

    def see(self, shard: int, number: int) -> None:
        """Record that the session has read or written the change with this sequence number."""
        if number > self.numbers.get(shard, 0):
            self.numbers[shard] = number

    def allows(self, shard: int, number: int) -> bool:
        """Return whether this session may read a local copy without seeing older data than before.

        The copy reflects its shard's changes up to sequence number `number`. That must be at least
        the highest number that the session has seen in the shard.
        """
        return number >= self.numbers.get(shard, 0)


class ReadContext:
    """The consistency level that a block has set for one cache's reads, and its `SessionTicket`.

    It is stored in a context variable, which is None at the default level, "bounded".
    """

    __slots__ = ("level", "ticket")

    def __init__(self, level: ReadLevel, ticket: SessionTicket) -> None:
        self.level = level
        self.ticket = ticket

    def record_read(
        self, copies: Collection[LocalCopy], *, requested: int, numbers: Callable[[], Iterable[int]]
    ) -> None:
        """Record the versions that a read returned, so that later reads return nothing older.

        `copies` are the values found, and `requested` is the number of keys that were read. A key
        that was not found has no version, and any earlier change may have deleted it. After a miss,
        this therefore records `numbers()`, the latest sequence number of every shard (group of
        keys).
        """
        for copy in copies:
            self.ticket.see(copy.shard, copy.number)
        if len(copies) < requested:
            for shard, number in enumerate(numbers()):
                self.ticket.see(shard, number)


ReadContextVar = ContextVar[ReadContext | None]


@contextmanager
def read_level(
    current: ReadContextVar, level: str, ticket: SessionTicket | None = None
) -> Iterator[SessionTicket]:
    """Set the consistency level of one cache's reads in the block, and yield a `SessionTicket`.

    `current` is the cache's context variable. `ticket` continues an earlier session. Raises
    InvalidArgument for an unknown level.
    """
    if level not in list(ReadLevel):
        raise InvalidArgument(
            unknown_message("reading level", level, [str(known_level) for known_level in ReadLevel])
        )
    session_ticket = ticket or SessionTicket()
    token = current.set(
        None if level == ReadLevel.BOUNDED else ReadContext(ReadLevel(level), session_ticket)
    )
    try:
        yield session_ticket
    finally:
        current.reset(token)
