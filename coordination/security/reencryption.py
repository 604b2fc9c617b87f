"""The interface through which `concord reencrypt` visits each primitive's stored values."""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field


@dataclass(slots=True, kw_only=True)
class ScannedBatch:
    """The counts and the next cursor after `concord reencrypt` has scanned one batch of values."""

    cursor: str | None = None
    """Where the next batch starts, or None if this was the last."""
    rewritten: int = 0
    """How many values were rewritten with the current key, or in clear if there is none."""
    unreadable: int = 0
    """How many values could not be decrypted. They are left unchanged."""
    by_key: Counter[str | None] = field(default_factory=Counter)
    """How many of the visited values each key encrypts afterwards. None counts clear values."""
    uninspected: int = 0
    """How many values exist whose key cannot be seen, such as messages waiting in a broker."""
    reasons: int = 0
    """How many texts stay in clear by design, such as the reasons passed to `vote_no()`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ValueLocation:
    """A place that holds encrypted values, such as one table or one queue."""

    name: str
    """A unique and stable name for progress reports, such as "queue emails in store redis"."""
    scan: Callable[[str | None, bool], ScannedBatch]
    """Visits the batch at a cursor (None for the first). If the flag is true, also rewrites it.

    A rewrite must be a compare-and-set, because the application keeps running.
    """
    is_sampled: bool = True
    """Whether health scans it for missing keys. False if the scan cannot see any key."""
