"""Parses COORDINATION["SIGNING"]: the keys and scopes of task callers. Errors show no secret."""

from collections.abc import Mapping
from types import MappingProxyType

from coordination.kernel.settings import validators
from coordination.kernel.settings.validators import SettingsError
from coordination.kernel.settings.values import Settings, SigningSettings, TaskCaller

SIGNING_KEYS = ("KEYS", "CALLERS", "UNSIGNED")
CALLER_KEYS = ("KEYS", "TASKS", "NAMES", "ACTIONS")
FORCE_RELEASE_LOCK, RESOLVE_TRANSACTION = ACTIONS = ("force_release_lock", "resolve_transaction")
"""The operator actions that tasks offer, named like the permissions that users need for them."""


def parse_signing(top: Mapping[str, object], root: str, *, own: str) -> SigningSettings:
    """Parse COORDINATION["SIGNING"]. `own` is this service's node name."""
    where, raw = f"{root}['SIGNING']", validators.optional(top, "SIGNING", None)
    options = {} if raw is None else _table(raw, where, SIGNING_KEYS)
    keys = options.get("KEYS")
    typed = validators.optional(options, "UNSIGNED", "reject")
    mode = validators.choice("mode", typed, ("reject", "log"), f"{where}['UNSIGNED']")
    callers = validators.by_node(options.get("CALLERS"), f"{where}['CALLERS']", own=own)
    return SigningSettings(
        keys=MappingProxyType({}) if keys is None else validators.keys(keys, f"{where}['KEYS']"),
        callers=MappingProxyType(
            {name: _caller(raw, f"{where}['CALLERS'][{name!r}]") for name, raw in callers.items()}
        ),
        accepts_unsigned=mode == "log",
    )


def _table(raw: object, where: str, known: tuple[str, ...]) -> Mapping[str, object]:
    if not isinstance(validators.single(raw), Mapping):  # the value may be a secret
        raise SettingsError(
            f"{where} must be a dict, not a {type(raw).__name__}. Allowed keys: {', '.join(known)}."
        )
    return validators.table(raw, where, known)


def _caller(raw: object, where: str) -> TaskCaller:
    options = _table(raw, where, CALLER_KEYS)
    actions = validators.texts(options.get("ACTIONS"), f"{where}['ACTIONS']")
    return TaskCaller(
        keys=validators.keys(options.get("KEYS"), f"{where}['KEYS']"),
        tasks=_patterns(options, "TASKS", "coordination.counter.*", where),
        names=_patterns(options, "NAMES", "billing:*", where),
        actions=frozenset(
            validators.choice("action", each, ACTIONS, f"{where}['ACTIONS']") for each in actions
        ),
    )


def _patterns(options: Mapping[str, object], key: str, example: str, where: str) -> tuple[str, ...]:
    patterns = validators.texts(options.get(key), f"{where}[{key!r}]")
    if not patterns:
        raise SettingsError(
            f"{where}[{key!r}] must list at least one pattern, such as {example!r}, or '*' for all."
        )
    return patterns


def check_signing(settings: Settings, root: str) -> None:
    """Raise SettingsError if SIGNING contradicts another setting."""
    own = f"{root}['SIGNING']['KEYS']"
    owner_by_secret = dict.fromkeys(settings.signing.keys.values(), own)
    for name, caller in settings.signing.callers.items():
        where = f"{root}['SIGNING']['CALLERS'][{name!r}]"
        for secret in caller.keys.values():
            if (owner := owner_by_secret.setdefault(secret, where)) != where:
                raise _shared_secret(owner, where)
    for name, keys in settings.peers.items():
        if any(owner_by_secret.get(secret) == own for secret in keys.values()):
            raise _shared_secret(own, f"{root}['PEERS'][{name!r}]")


def _shared_secret(first: str, second: str) -> SettingsError:
    return SettingsError(
        f"{first} and {second} have the same secret, so one service could sign as the other. Give "
        "each service its own secret."
    )
