"""Parses the OPTIONS of write-back caches: `SOURCE`, `DURABILITY` and `JOURNAL`."""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Any

from coordination.caches.client.options import OPTIONS_PATH, parse_choice
from coordination.kernel.settings.validators import SettingsError, count, duration, section, single

WRITE_BACK_KEYS = ("SOURCE", "DURABILITY", "JOURNAL")
JOURNAL_KEYS = ("HIGH_WATER", "WHEN_FULL", "WAIT")
HIGH_WATER = 100_000
WAIT_S = 10.0


class Durability(StrEnum):
    """How an acknowledged write is protected until it is flushed to the database."""

    MEMORY = "memory"
    """The write is only in Redis's memory, and is lost if Redis crashes."""
    AOF = "aof"
    """The write is in Redis's append-only file, which is synced to disk once a second.

    A crash can lose the writes of the last second.
    """
    FSYNC = "fsync"
    """The write has been synced to the Redis server's disk."""
    REPLICA = "replica"
    """A Redis replica has confirmed that it received the write."""
    DB = "db"
    """The write is in the database: the call returns only after the change has been flushed."""


class WhenFull(StrEnum):
    """What a cache write does when the journal of unflushed changes is full (`HIGH_WATER`
    entries).
    """

    BLOCK = "block"
    """Wait for space in the journal, and raise StoreUnavailable if there is none within `WAIT`."""
    REJECT = "reject"
    """Raise StoreUnavailable at once if the journal is full."""
    THROUGH = "through"
    """Write to the journal anyway, and wait until the change is flushed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class JournalOptions:
    """The parsed write-back options of one cache."""

    source: Any
    """The cache's backing storage, `OPTIONS["SOURCE"]`: a class, an instance or a dotted path."""
    durability: Durability
    high_water: int
    """The maximum number of changes that may wait in the journal to be flushed to the database."""
    when_full: WhenFull
    wait_ms: int
    """How long a write waits for space in the journal, or for its flush."""


def parse_journal_options(raw: Mapping[str, object]) -> JournalOptions:
    """Parse a write-back cache's OPTIONS. Raises SettingsError for an unknown or invalid one."""
    source = single(raw.get("SOURCE"))
    if not source:
        raise SettingsError(
            f"{OPTIONS_PATH}['SOURCE'] is required. Set it to the dotted path of a ModelSource, "
            "or of any class with a `store` method."
        )
    journal = section(raw, "JOURNAL", OPTIONS_PATH, JOURNAL_KEYS)
    journal_path = f"{OPTIONS_PATH}['JOURNAL']"
    return JournalOptions(
        source=source.strip() if isinstance(source, str) else source,
        durability=parse_choice(Durability, raw, "DURABILITY", Durability.AOF, OPTIONS_PATH),
        high_water=count(journal, "HIGH_WATER", HIGH_WATER, journal_path),
        when_full=parse_choice(WhenFull, journal, "WHEN_FULL", WhenFull.BLOCK, journal_path),
        wait_ms=duration(journal, "WAIT", WAIT_S, journal_path),
    )
