"""The OPTIONS of a cache, as a project writes them, to frozen values: every fault by its path."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import TypeVar

from coordination.caches.types import Notify, OnStale
from coordination.connections.redis import CONNECT_MS, DEADLINE_MS
from coordination.kernel.reprs import short_repr
from coordination.kernel.settings_rules import (
    SettingsFault,
    count,
    duration,
    require_known,
    table,
    text,
)

UNNAMED = "CACHES[…]"
WHERE = f"{UNNAMED}['OPTIONS']"
MAX_STALENESS_S = 0.25
ENTRIES_MAX = 10_000
BYTES_MAX = 64 * 1024 * 1024
VALUE_BYTES_MAX = 64 * 1024 * 1024
LEASE_S = 10.0
PICKLE = "coordination.caches.codec.PickleSerializer"
_KEYS = (
    *("MAX_STALENESS", "ON_STALE", "L1", "COPY", "NOTIFY", "SERIALIZER", "COMPRESSOR"),
    *("VALUE_BYTES_MAX", "CONNECT", "DEADLINE", "PROTOCOL", "LEASE", "SERVE_STALE_FOR"),
    # Of Django's own BaseCache.
    *("MAX_ENTRIES", "CULL_FREQUENCY"),
)

Choice = TypeVar("Choice", bound=StrEnum)


class Copy(StrEnum):
    """What a read of a copy in this process hands out."""

    PICKLE = "pickle"
    """A private copy, which the caller may change."""
    FROZEN = "frozen"
    """The same object each time, which nobody may change."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CacheOptions:
    """What a project says of one cache."""

    max_staleness_ms: int
    on_stale: OnStale
    near: bool
    """Whether this process keeps copies."""
    entries_max: int
    bytes_max: int
    copy: Copy
    notify: Notify
    serializer: str
    compressor: str | None
    value_bytes_max: int
    connect_ms: int
    deadline_ms: int
    protocol: int
    lease_ms: int
    """How long the others wait for one who computes a value, before the next one does."""
    serve_stale_ms: int
    """How long after its end `get_or_set` may give a value while somebody computes the next."""
    more: Mapping[str, object]
    """Those that only its protocol knows."""


def parse_options(raw: object, *, more: Sequence[str] = (), where: str = WHERE) -> CacheOptions:
    """Return the frozen options. Raises SettingsFault where one is unknown or breaks its rule.

    `more` names those that only the cache's protocol knows, which reads them itself.
    """
    top = table(raw, where, (*_KEYS, *more))
    near = top.get("L1", True)
    sizes = {} if isinstance(near, bool) else table(near, f"{where}['L1']", _NEAR_KEYS)
    protocol = top.get("PROTOCOL", 2)
    if protocol not in (2, 3):
        raise SettingsFault(f"{where}['PROTOCOL'] must be 2 or 3, not {short_repr(protocol)}.")
    return CacheOptions(
        max_staleness_ms=duration(top, "MAX_STALENESS", MAX_STALENESS_S, where),
        on_stale=choice(OnStale, top, "ON_STALE", OnStale.BYPASS, where),
        near=bool(near) or bool(sizes),
        entries_max=count(
            sizes, "MAX_ENTRIES", count(top, "MAX_ENTRIES", ENTRIES_MAX, where), f"{where}['L1']"
        ),
        bytes_max=count(sizes, "MAX_BYTES", BYTES_MAX, f"{where}['L1']"),
        copy=choice(Copy, top, "COPY", Copy.PICKLE, where),
        notify=choice(Notify, top, "NOTIFY", Notify.AUTO, where),
        serializer=text(top, "SERIALIZER", PICKLE, where),
        compressor=text(top, "COMPRESSOR", None, where) if top.get("COMPRESSOR") else None,
        value_bytes_max=count(top, "VALUE_BYTES_MAX", VALUE_BYTES_MAX, where),
        connect_ms=duration(top, "CONNECT", CONNECT_MS / 1000, where),
        deadline_ms=duration(top, "DEADLINE", DEADLINE_MS / 1000, where),
        protocol=protocol,
        lease_ms=duration(top, "LEASE", LEASE_S, where),
        serve_stale_ms=duration(top, "SERVE_STALE_FOR", 0, where, zero=True),
        more={key: top[key] for key in more if key in top},
    )


_NEAR_KEYS = ("MAX_ENTRIES", "MAX_BYTES")


def choice(
    kind: type[Choice], top: Mapping[str, object], key: str, default: Choice, where: str
) -> Choice:
    """The member of `kind` that an option names."""
    value = top.get(key, default)
    require_known("choice", value, [str(each) for each in kind], f"{where}[{key!r}]")
    return kind(str(value))
