"""Rejects the keys of a `CACHES` entry that would have no effect, and says what to write."""

from collections.abc import Mapping, Sequence
from difflib import get_close_matches

from coordination.connections.redis.options import IGNORED_OPTIONS
from coordination.kernel.reprs import short_repr
from coordination.kernel.settings.validators import SettingsError, as_flag, as_number, match, single

_ENTRY_KEYS = (
    "BACKEND",
    "LOCATION",
    "OPTIONS",
    "TIMEOUT",
    "KEY_PREFIX",
    "VERSION",
    "KEY_FUNCTION",
    "REVERSE_KEY_FUNCTION",
)
_READ_FROM_ENTRY = frozenset({*_ENTRY_KEYS, "timeout"})
_BACKEND_OF_OPTION = {
    **dict.fromkeys(("SOURCE", "DURABILITY", "JOURNAL"), "WriteBackCache"),
    **dict.fromkeys(("OWNER", "READS", "OWNER_LEASE"), "WriteMigrateCache"),
}
_TIMEOUTS = ("socket_timeout", "socket_connect_timeout")
_REDIS_PY_ARGUMENTS = ("db", "max_connections", "credential_provider", "connection_class")


def extra_keys(entry: Mapping[str, object]) -> set[str]:
    """Return the keys of a `CACHES` entry that neither Django nor Concord reads."""
    return entry.keys() - _READ_FROM_ENTRY


def check_entry(entry: Mapping[str, object], options: Sequence[str], where: str) -> None:
    """Raise SettingsError for a misspelled key of Django's, or an option outside OPTIONS.

    Other keys pass, because a subclass or another library may read them.
    """
    for key in sorted(extra_keys(entry), key=str):
        if names := get_close_matches(str(key).strip().upper(), _ENTRY_KEYS, cutoff=0.9):
            raise SettingsError(
                f"{where}[{key!r}] would be ignored, because Django reads only {names[0]!r}. "
                "Correct the key, or remove it to keep the cache as it is."
            )
        fix = "Move it into 'OPTIONS'." if match(key, options) else _fix_of_removed(key, entry[key])
        if fix:
            raise SettingsError(f"{where}[{key!r}] would be ignored. {fix}")


def check_options(options: Mapping[str, object], known: Sequence[str], where: str) -> None:
    """Raise SettingsError for an option that was removed, or that belongs in another place."""
    for key, value in options.items():
        if key not in known and (fix := _fix_of_removed(key, value) or _fix_of_misplaced(key)):
            raise SettingsError(f"{where}[{key!r}] would be ignored. {fix}")
    _check_removed_values(options, where)
    _check_connection_options(options, where)


def _fix_of_removed(key: str, value: object) -> str | None:
    name = match(key, ("MAX_ENTRIES", "CULL_FREQUENCY", "COPY"))
    match name:
        case "MAX_ENTRIES":
            return (
                'To limit each process\'s local copies, write "L1": {"MAX_ENTRIES": '
                f"{short_repr(as_number(single(value)))}}} in 'OPTIONS'. If the key is left from "
                "another backend, remove it: only Redis's maxmemory limits the values in Redis."
            )
        case "CULL_FREQUENCY":
            return "Remove it: Redis's maxmemory-policy decides which values are evicted."
        case "COPY":
            return "Remove it: each read returns its own object, which the caller may change."
    return None


def _fix_of_misplaced(key: str) -> str | None:
    if name := match(key, _ENTRY_KEYS):
        return f"Move it out of 'OPTIONS', into the cache's entry as {name!r}."
    if name := match(key, _BACKEND_OF_OPTION):
        return f"Only {_BACKEND_OF_OPTION[name]} has this option. Remove it, or change 'BACKEND'."
    # Django's own RedisCache passes its OPTIONS to redis-py.
    if key in _REDIS_PY_ARGUMENTS or str(key).startswith("ssl_"):
        return "Move it into the dict 'CONNECTION_POOL_KWARGS', which holds redis-py's arguments."
    if key == "pool_class":
        return "Write its dotted path as 'CONNECTION_POOL_CLASS', or remove it."
    return None


def _check_removed_values(options: Mapping[str, object], where: str) -> None:
    if match(single(options.get("ON_STALE")), ("raise",)):
        raise SettingsError(
            f"{where}['ON_STALE'] cannot be 'raise'. Write \"ON_STALE\": \"bypass\", the default, "
            "which also raises StoreUnavailable while Redis is down."
        )
    has_copies = as_flag(single(options.get("L1")))
    if isinstance(has_copies, bool):
        fix = (
            "Remove it: local copies are on while 'MAX_STALENESS' is above 0."
            if has_copies
            else 'Write "MAX_STALENESS": 0 instead, which turns local copies off.'
        )
        raise SettingsError(f"{where}['L1'] must be a dict of limits, not {has_copies}. {fix}")


def _check_connection_options(options: Mapping[str, object], where: str) -> None:
    """Reject a login, TLS option or timeout that django-redis would accept and not apply."""
    arguments = options.get("REDIS_CLIENT_KWARGS")
    for name in arguments if isinstance(arguments, Mapping) else ():
        if name in _TIMEOUTS or name not in IGNORED_OPTIONS:
            raise SettingsError(
                f"{where}['REDIS_CLIENT_KWARGS'] would be ignored. Move {name!r} to "
                "'CONNECTION_POOL_KWARGS', or remove it."
            )
    if options.get("SENTINEL_KWARGS") and not options.get("SENTINELS"):
        raise SettingsError(
            f"{where}['SENTINEL_KWARGS'] would be ignored without 'SENTINELS'. Remove it. If "
            "LOCATION is a Sentinel URL, add its options there, as in ?sentinel_password=…."
        )
