"""Read the consistent hash rings of caches and membership groups for the dashboard.

The rings are read directly from the stores, because `concord observe` does not record them.
"""

from __future__ import annotations

import threading
from collections import Counter
from dataclasses import dataclass
from typing import Final
from urllib.parse import urlencode

from django.conf import settings
from django.utils.text import format_lazy
from django.utils.translation import gettext_lazy as _

from coordination import conf
from coordination.caches import operations
from coordination.caches.backends.write_migrate import WriteMigrateCache
from coordination.exceptions import CoordinationError, InvalidArgument, NotSupportedByStore
from coordination.membership.core.rendezvous_hash import SLOTS
from coordination.membership.ring import Ring
from coordination.membership.stores.backends import member_store
from coordination.membership.stores.protocol import MemberStore
from coordination.runtime.clock import monotonic
from coordination.translatable import Text

from ..format.timestamps import now_ms
from ..package import reverse_page

SEARCH_S: Final = 2.0
"""The time limit for finding the ring names in one store, and again for reading those rings."""
REUSE_S: Final = 5.0
REUSE_FACTOR: Final = 10
"""The list of hash rings is cached for this many times as long as it took to read.

It is always cached for at least `REUSE_S` seconds.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class RingMemberRow:
    """One member of a hash ring, with the number and share of the hash slots that it owns."""

    name: str
    weight: int
    slots: int
    share: float
    fair: float
    """The share that the member would own if the ring were perfectly balanced."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RingRow:
    """One hash ring in the list of rings.

    The ring belongs either to a `Membership` in a store, or to a write-migrate cache (a cache in
    which each key is owned by one node).
    """

    name: str
    store: str = ""
    members: tuple[RingMemberRow, ...] = ()
    error: str = ""

    @property
    def is_cache(self) -> bool:
        """Whether this hash ring belongs to a cache. If so, `name` is the cache's alias."""
        return not self.store

    @property
    def url(self) -> str:
        """The URL of the ring's page."""
        query = {"cache": self.name} if self.is_cache else {"name": self.name, "store": self.store}
        return f"{reverse_page('ring')}?{urlencode(query)}"


@dataclass(frozen=True, slots=True, kw_only=True)
class RingListing:
    """The result of one search for hash rings, with warnings if it may be incomplete."""

    rows: tuple[RingRow, ...]
    warnings: tuple[Text, ...]
    """Messages that explain why the list may be incomplete, such as an unreachable store."""
    read_ms: int


class RingListingCache:
    """Caches the list of hash rings for all viewers in this process.

    Finding the rings is expensive, because it scans Redis.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._listing: RingListing | None = None
        self._expires_at = 0.0

    def read(self) -> RingListing:
        """Return the cached list of hash rings, reading it again if it has expired.

        A store that does not respond adds a warning to the result instead of raising an error.
        """
        with self._lock:
            started = monotonic()
            if self._listing is None or started >= self._expires_at:
                self._listing = _read_listing()
                ended = monotonic()
                self._expires_at = ended + max(REUSE_S, (ended - started) * REUSE_FACTOR)
            return self._listing

    def clear(self) -> None:
        """Discard the cached list of hash rings, so that the next `read()` searches again."""
        self._listing = None


RINGS: Final = RingListingCache()
conf.when_changed(RINGS.clear)


def find_rings(text: str, *, limit: int) -> list[RingRow]:
    """Return the rings whose name contains `text`."""
    return [row for row in RINGS.read().rows if text.casefold() in row.name.casefold()][:limit]


def cache_ring(alias: str) -> Ring:
    """Return the hash ring of the processes that can own keys in the cache `alias`.

    Raises CoordinationError if the cache is unknown or its store cannot be read.
    """
    return Ring.of(dict.fromkeys(operations.nodes(alias), 1))


def member_rows(ring: Ring) -> tuple[RingMemberRow, ...]:
    """Return a table row for each member of the hash ring."""
    slots, total_weight = Counter(ring.slots), sum(ring.members.values())
    return tuple(
        RingMemberRow(
            name=name,
            weight=weight,
            slots=slots[name],
            share=slots[name] / SLOTS,
            fair=weight / total_weight,
        )
        for name, weight in ring.members.items()
    )


def _read_listing() -> RingListing:
    rows = [_cache_row(alias) for alias in settings.CACHES if _has_ring(alias)]
    warnings: list[Text] = []
    for alias in conf.current().stores:
        try:
            found, is_complete = _membership_rows(member_store(alias))
        except NotSupportedByStore, ImportError:
            continue
        except CoordinationError as error:
            text = _("The rings in store {store} could not be read: {error}")
            warnings.append(format_lazy(text, store=alias, error=str(error)))
            continue
        rows += found
        if not is_complete:
            text = _("Store {store} is too large to search in full. Open other rings by name.")
            warnings.append(format_lazy(text, store=alias))
    rows.sort(key=lambda row: (row.name, row.store))
    return RingListing(rows=tuple(rows), warnings=tuple(warnings), read_ms=now_ms())


def _has_ring(alias: str) -> bool:
    try:
        return isinstance(operations.get_cache(alias), WriteMigrateCache)
    except InvalidArgument, ImportError:
        return False


def _cache_row(alias: str) -> RingRow:
    try:
        return RingRow(name=alias, members=member_rows(cache_ring(alias)))
    except CoordinationError as error:
        return RingRow(name=alias, error=str(error))


def _membership_rows(store: MemberStore) -> tuple[list[RingRow], bool]:
    """Return the store's non-empty hash rings, and whether the search finished in time."""
    names, is_complete = store.ring_names(within_s=SEARCH_S)
    deadline = monotonic() + SEARCH_S
    rows: list[RingRow] = []
    for name in names:
        if monotonic() > deadline:
            return rows, False
        reply = store.heartbeat(name, None, known_epoch=0, deadline_ms=store.deadline_ms)
        if reply.snapshot is not None and reply.snapshot.members:
            ring = Ring.of({each.name: each.weight for each in reply.snapshot.members})
            rows.append(RingRow(name=name, store=store.alias, members=member_rows(ring)))
    return rows, is_complete
