"""Validates the arguments of `lock()` and the related functions before any I/O."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import lru_cache
from typing import Any, Final

from coordination import conf
from coordination.exceptions import InvalidArgument
from coordination.kernel import durations, names, suggestions
from coordination.kernel.json_values import json_arguments
from coordination.kernel.reprs import short_repr
from coordination.kernel.text_sanitizer import storable
from coordination.locks.core.stored_names import StoredName, stored_name
from coordination.locks.core.types import LockMode, Resource, ResourceKind

METADATA_BYTES_MAX = 4_096
TTL_MS_MAX = 24 * 3_600_000
COUNT_MAX = 10_000
LOCK_OPTIONS = (
    "ttl",
    "wait",
    "shared",
    "renew",
    "max_hold",
    "using",
    "owner",
    "metadata",
    "guard_commits",
)
NESTING_LOCK_OPTIONS = (*LOCK_OPTIONS, "reentrant")
"""The options of `lock()` and `@locked`."""

Seconds = durations.Seconds

DEFAULT: Final[Any] = object()
"""Marks an argument that was not passed, for parameters where None has its own meaning."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LockOptions:
    """The validated options of one lock object."""

    ttl_ms: int
    wait_s: float | None
    """Seconds to wait for a busy lock. None waits forever."""
    mode: LockMode
    limit: int
    renew: bool
    guard_commits: bool
    max_hold_ms: int | None
    """How long after the grant the lease stops being renewed. None renews it forever."""
    grace_ms: int | None
    """See `LockRequest.grace_ms`. A lease that is not renewed is meant to outlast its process."""
    using: str | None
    owner: str | None
    metadata: str
    """The caller's metadata, encoded as JSON."""


def validate_resource(kind: ResourceKind, name: object) -> Resource:
    """Return the resource with this kind and name. Raises InvalidName."""
    text = name if type(name) is str else names.name_text(name)
    if text is None:
        raise names.wrong_type(name, what=f"{kind} name")
    return Resource(kind, text if type(name) is StoredName else stored_name(text), text)


def validate_options(
    resource: Resource,
    given: Mapping[str, Any],
    *,
    known: Sequence[str] = LOCK_OPTIONS,
    mode: LockMode = LockMode.EXCLUSIVE,
    limit: int = 1,
) -> LockOptions:
    """Validate the options of a public function. Raises InvalidArgument or InvalidName."""
    reject_unknown_options(resource.kind, given, known)
    # Most calls use the same few options, so cache the result. The key includes the types, because
    # 1, 1.0 and True are equal as keys but not as options.
    values = tuple(given.values())
    key = (resource.kind, tuple(given), values, tuple(map(type, values)), mode, limit)
    try:
        return _validate_cached(*key)
    except TypeError:  # metadata is not hashable
        return _validate_cached.__wrapped__(*key)


@lru_cache(maxsize=256)
def _validate_cached(
    kind: ResourceKind,
    options: tuple[str, ...],
    values: tuple[Any, ...],
    _types: tuple[type, ...],
    mode: LockMode,
    limit: int,
) -> LockOptions:
    given = dict(zip(options, values, strict=True))
    defaults = conf.current().locks
    _flag(given, "reentrant", default=False)
    ttl, max_hold, owner = given.get("ttl"), given.get("max_hold", DEFAULT), given.get("owner")
    ttl_ms = defaults.ttl_ms if ttl is None else _ttl_ms(ttl)
    renew = _flag(given, "renew", default=True)
    return LockOptions(
        ttl_ms=ttl_ms,
        grace_ms=grace_for(ttl_ms) if renew else None,
        wait_s=wait_seconds(given.get("wait", DEFAULT), default=_in_s(defaults.wait_ms)),
        mode=LockMode.SHARED if _flag(given, "shared", default=False) else mode,
        limit=limit,
        guard_commits=_flag(given, "guard_commits", default=True),
        renew=renew,
        max_hold_ms=_max_hold_ms(max_hold, default=defaults.max_hold_ms),
        using=given.get("using"),
        owner=None if owner is None else names.validate_name(owner, what="owner"),
        metadata=_metadata(given.get("metadata") or {}, what=f"metadata of a {kind}"),
    )


conf.when_changed(_validate_cached.cache_clear)


def grace_for(ttl_ms: int) -> int | None:
    """Return the `grace_ms` of a renewed lease, or None if the lease itself ends as soon."""
    grace_ms = conf.current().locks.grace_ms
    return grace_ms if grace_ms is not None and grace_ms < ttl_ms else None


def reject_unknown_options(
    function_name: str, given: Mapping[str, Any], known: Sequence[str]
) -> None:
    """Raise InvalidArgument if `given` has an option that the function does not accept."""
    if "timeout" in given:
        raise InvalidArgument(
            f"{function_name} has no timeout= option. Use wait= for how long to wait, or ttl= "
            "for the length of the lease."
        )
    for option in given:
        if option not in known:
            raise InvalidArgument(suggestions.unknown_message("option", option, known))


def wait_seconds(wait: object, *, default: float | None) -> float | None:
    """Convert a `wait` argument to seconds, where None means forever. Raises InvalidArgument."""
    if wait is DEFAULT:
        return default
    return None if wait is None else durations.to_ms(wait, what="wait", zero=True) / 1000


def validate_count(number: object, *, what: str) -> int:
    """Validate a number of permits or parties. Raises InvalidArgument."""
    if not isinstance(number, int) or isinstance(number, bool) or not 1 <= number <= COUNT_MAX:
        raise InvalidArgument(
            f"{what} must be an int from 1 to {COUNT_MAX}, not {short_repr(number, 40)}."
        )
    return int(number)  # convert an IntEnum member, which some client libraries cannot send


def validate_note(text: object, *, what: str) -> str:
    """Validate the operator name or the reason that is recorded with a manual action on a lock.

    Return at most its first 500 characters. Raises InvalidArgument if it is blank.
    """
    if not isinstance(text, str) or not text.strip():
        raise InvalidArgument(f"{what} must be a non-empty string, not {short_repr(text)}.")
    return storable(text[:500])


def validate_kind(kind: object) -> ResourceKind:
    """Convert a `kind` argument, such as "lock", to a `ResourceKind`. Raises InvalidArgument."""
    for each in ResourceKind:
        if suggestions.fold_choice(kind) == each:
            return each
    raise InvalidArgument(
        f"kind must be one of {', '.join(ResourceKind)}, not {short_repr(kind, 40)}."
    )


def _flag(given: Mapping[str, Any], option: str, *, default: bool) -> bool:
    flag = given.get(option, default)
    if not isinstance(flag, bool):  # the string "false" would be truthy
        raise InvalidArgument(f"{option} must be True or False, not {short_repr(flag, 40)}.")
    return flag


def _metadata(metadata: object, *, what: str) -> str:
    if not isinstance(metadata, Mapping):
        raise InvalidArgument(f"{what} must be a dict, not {short_repr(metadata)}.")
    return json_arguments(metadata, what=what, bytes_max=METADATA_BYTES_MAX)


def _ttl_ms(ttl: object) -> int:
    ttl_ms = durations.to_ms(ttl, what="ttl")
    if ttl_ms > TTL_MS_MAX:
        raise InvalidArgument(f"ttl must be at most {TTL_MS_MAX // 1000} seconds, not {ttl!r}.")
    return ttl_ms


def _in_s(milliseconds: int | None) -> float | None:
    return None if milliseconds is None else milliseconds / 1000


def _max_hold_ms(max_hold: object, *, default: int | None) -> int | None:
    if max_hold is DEFAULT:
        return default
    return None if max_hold is None else durations.to_ms(max_hold, what="max_hold")
