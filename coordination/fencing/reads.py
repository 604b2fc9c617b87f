"""What the caller last read of a fenced value, which its next write must still find there.

`get()` takes no token, so a read is matched to a write by the grants that this process had when it
read. A read from before the lock was acquired is not the basis of a write under that lock.
"""

import threading
from contextvars import ContextVar
from hashlib import sha1

from coordination.locks.grant import tokens_here

Digests = dict[int, str]
"""By token: the digest of the value that a write with this token expects."""

FOREIGN = 0
"""Stands for any token of another process: it is unknown when its lock was acquired."""
NAMES_MAX = 256
"""How many values a context remembers. Each `FencedValue` also remembers its own."""

_in_context: ContextVar[dict[tuple[str, str], Digests] | None] = ContextVar(
    "concord_fenced_reads", default=None
)
"""By store and name, for callers that call `fenced_value(name)` again for the write."""


class Reads:
    """The reads through one `FencedValue`, separately for each thread that shares it."""

    def __init__(self, store: str, name: str) -> None:
        self._key = (store, name)
        self._thread = threading.local()

    def record_read(self, text: str | None) -> None:
        """Remember that the caller has read this JSON text, or no value."""
        digest = _digest(text)
        digests = dict.fromkeys(tokens_here(), digest)
        self._thread.digests = digests | {FOREIGN: digest}
        if digests:
            self._share(digests)

    def record_write(self, text: str | None, fence: int | None) -> None:
        """Let the caller's next write expect this one. A caller that never read expects nothing."""
        own, shared, digest = self._own, self._shared, _digest(text)
        if own:
            tokens = own if fence is None else own.keys() & {fence, FOREIGN}
            self._thread.digests = own | dict.fromkeys(tokens, digest)
        if tokens := shared if fence is None else shared.keys() & {fence}:
            self._share(shared | dict.fromkeys(tokens, digest))

    def expected(self, fence: int) -> str | None:
        """Return the digest that a write with this token is based on, None if it read nothing."""
        own = self._own
        if digest := own.get(fence) or self._shared.get(fence):
            return digest
        return own[FOREIGN] if own and fence not in tokens_here() else None

    @property
    def _own(self) -> Digests:
        return getattr(self._thread, "digests", {})

    @property
    def _shared(self) -> Digests:
        return (_in_context.get() or {}).get(self._key, {})

    def _share(self, digests: Digests) -> None:
        # A new dict each time, because asyncio tasks share the one that they inherited.
        others = [each for each in (_in_context.get() or {}).items() if each[0] != self._key]
        _in_context.set(dict([*others[1 - NAMES_MAX :], (self._key, digests)]))


def _digest(text: str | None) -> str:
    # SHA-1 is the hash that Lua has in Redis; nothing is secured by it.
    return sha1((text or "").encode(), usedforsecurity=False).hexdigest()
