"""Remembers what the caller last read from a fenced value, so its next write can detect a change.

`get()` takes no fencing token, so each read is recorded under the tokens of all locks that this
process holds at that time. A write then looks up the read for its own token. A read from before the
lock was acquired is therefore not used.
"""

import threading
from contextvars import ContextVar
from hashlib import sha1

from coordination.fencing.core.types import ValueDigest
from coordination.locks.client.grant import unreleased_tokens

Digests = dict[int, ValueDigest]
"""Maps a fencing token to the hash of the value that was last read or written with that token.

The next write with the token expects to replace that value.
"""

OTHER_PROCESS = 0
"""A placeholder for a fencing token that was granted to another process.

The thread's latest read is recorded under this key in `Digests`, and a write with such a token is
checked against that read. This process does not know when the other process acquired the lock, so
it cannot tell which reads were made under the lock.
"""
NAMES_MAX = 256
"""The maximum number of fenced values whose last read is remembered in `_in_context`.

Each `FencedValue` object also remembers its own reads.
"""

_in_context: ContextVar[dict[tuple[str, str], Digests] | None] = ContextVar(
    "concord_fenced_reads", default=None
)
"""Hashes of the fenced values that this thread or asyncio task read, by store alias and name.

With these, a write can detect a concurrent change even if the caller read through one
`fenced_value(name)` object and writes through another.
"""


class ReadTracker:
    """Remembers what each thread last read through one `FencedValue`, to detect lost updates."""

    def __init__(self, store: str, name: str) -> None:
        self._key = (store, name)
        self._thread = threading.local()

    def record_read(self, digest: ValueDigest) -> None:
        """Remember the value that the caller read, so that a later write can detect a change.

        A read does not say which lock guards it, so `digest` is recorded under the fencing token of
        every lock that this process has acquired and not yet released.
        """
        digests = dict.fromkeys(unreleased_tokens(), digest)
        self._thread.digests = digests | {OTHER_PROCESS: digest}
        if digests:
            self._share(digests)

    def record_write(self, digest: ValueDigest, fence: int | None) -> None:
        """Remember the value just written, so that the next write sees no conflict.

        `fence` is the fencing token of the write. Does nothing if the caller never read the value.
        """
        own, shared = self._own, self._shared
        if own:
            tokens = own if fence is None else own.keys() & {fence, OTHER_PROCESS}
            self._thread.digests = own | dict.fromkeys(tokens, digest)
        if tokens := shared if fence is None else shared.keys() & {fence}:
            self._share(shared | dict.fromkeys(tokens, digest))

    def expected(self, fence: int) -> ValueDigest | None:
        """Return the hash of the value that the caller last read or wrote with the token `fence`.

        The next write is rejected if the stored value has a different hash, because another writer
        has then changed it. Return None if there is no read to compare with.
        """
        own = self._own
        if digest := own.get(fence) or self._shared.get(fence):
            return digest
        return own[OTHER_PROCESS] if own and fence not in unreleased_tokens() else None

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


def digest_of(stored: str | None, clear: str | None) -> ValueDigest:
    """Hash a fenced value's stored text (possibly encrypted) and its plaintext JSON, `clear`.

    Both arguments are None if the value does not exist.
    """
    digest = _sha1(stored)
    return ValueDigest(digest, digest if clear is stored else _sha1(clear))


def _sha1(text: str | None) -> str:
    # SHA-1 is the hash that Lua has in Redis; nothing is secured by it.
    return sha1((text or "").encode(), usedforsecurity=False).hexdigest()
