"""Parses the OPTIONS of write-migrate caches: `OWNER`, `READS` and `OWNER_LEASE`."""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum

from coordination.caches.client.options import OPTIONS_PATH, CacheOptions, parse_choice
from coordination.kernel.settings.validators import SettingsError, dotted_path, duration

WRITE_MIGRATE_KEYS = ("OWNER", "READS", "OWNER_LEASE")
LEASE_SHARE = 0.75
"""The default `OWNER_LEASE`, as a fraction of the timeout of a cache call (`DEADLINE`).

It is below 1 because a write may have to wait for the lease of a key's dead owner to expire.
"""


class NonOwnerReads(StrEnum):
    """How a process reads a key that it does not own (`OPTIONS["READS"]`)."""

    SNAPSHOT = "snapshot"
    """Use a local copy, at most MAX_STALENESS out of date, for a key that another process owns."""
    FORWARD = "forward"
    """Go to Redis for every read of a key that another process owns."""
    STEAL = "steal"
    """Take ownership of a key when reading it, so that later reads come from this process's
    memory.
    """


@dataclass(frozen=True, slots=True, kw_only=True)
class OwnerOptions:
    """The parsed write-migrate options of one cache."""

    owner: str
    """The `OWNER` option: the policy that chooses which process gets a cache key without an owner.

    The `initial_owner` module implements the policies.
    """
    non_owner_reads: NonOwnerReads
    lease_ms: int
    """How long a process keeps the ownership of its cache keys without renewing its lease."""


def parse_owner_options(options: CacheOptions) -> OwnerOptions:
    """Parse a write-migrate cache's `OWNER`, `READS` and `OWNER_LEASE` options.

    Raises SettingsError if one is invalid.
    """
    raw: Mapping[str, object] = options.backend_options
    default_s = options.deadline_ms / 1000 * LEASE_SHARE
    lease_ms = duration(raw, "OWNER_LEASE", default_s, OPTIONS_PATH)
    if lease_ms >= options.deadline_ms:
        raise SettingsError(
            f"{OPTIONS_PATH}['OWNER_LEASE'], {lease_ms / 1000} s, must be shorter than 'DEADLINE', "
            f"{options.deadline_ms / 1000} s: if the process that owns a key dies, a write to that "
            "key may have to wait for the owner's lease to expire."
        )
    return OwnerOptions(
        owner=dotted_path(raw, "OWNER", "writer", OPTIONS_PATH),
        non_owner_reads=parse_choice(
            NonOwnerReads, raw, "READS", NonOwnerReads.SNAPSHOT, OPTIONS_PATH
        ),
        lease_ms=lease_ms,
    )
