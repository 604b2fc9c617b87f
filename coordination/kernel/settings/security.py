"""Parses the settings for encryption, redaction and the audit log. Errors never include a key."""

import re
from base64 import b64decode
from collections.abc import Mapping
from contextlib import suppress
from types import MappingProxyType

from coordination.kernel.settings import validators
from coordination.kernel.settings.validators import SettingsError
from coordination.kernel.settings.values import EncryptionSettings
from coordination.kernel.urls import safe_repr

ENCRYPTION_KEYS = ("KEYS", "ENCRYPT", "PEERS")
KEY_BYTES = 32
KEY_ID = re.compile(r"[A-Za-z0-9_.-]{1,32}")
DEFAULT_REDACT = (
    "passw(or)?d|passphrase|token|secret|authorization|cookie|credential|(api|private)[_-]?key"
    "|(?<!dis)(?<!wild)card(?!inal)|cvv"
)


def parse_encryption(top: Mapping[str, object], root: str) -> EncryptionSettings:
    """Parse COORDINATION["ENCRYPTION"]. If it is missing, values are stored in clear text."""
    options = validators.section(top, "ENCRYPTION", root, ENCRYPTION_KEYS)
    where = f"{root}['ENCRYPTION']"
    if not options:
        return EncryptionSettings(keys=MappingProxyType({}), current_key=None)
    keys = _encryption_keys(options.get("KEYS"), f"{where}['KEYS']")
    encrypts = validators.flag(options, "ENCRYPT", default=True, where=where)
    return EncryptionSettings(
        keys=keys,
        current_key=next(iter(keys)) if encrypts else None,
        peers=_encrypted_peers(top, options.get("PEERS"), root),
    )


def _encrypted_peers(top: Mapping[str, object], raw: object, root: str) -> frozenset[str]:
    where = f"{root}['ENCRYPTION']['PEERS']"
    peers = frozenset(validators.texts(raw, where))
    known = validators.by_node(top.get("PEERS"), f"{root}['PEERS']", own="") if peers else {}
    if unknown := sorted(peers - known.keys()):
        raise SettingsError(
            f"{where} names {safe_repr(unknown[0])}, which {root}['PEERS'] does not list. Add the "
            f"peer to {root}['PEERS'], or remove it from {where}."
        )
    return peers


def _encryption_keys(raw: object, where: str) -> Mapping[str, bytes]:
    keys = {}
    for key_id, secret in validators.keys(raw, where).items():
        if not KEY_ID.fullmatch(key_id):
            raise SettingsError(
                f"{where}: a key id is 1 to 32 letters, digits, '_', '.' or '-', such as '2026-12'."
            )
        keys[key_id] = _decode_key(secret, f"{where}[{key_id!r}]")
    return MappingProxyType(keys)


def _decode_key(secret: str, where: str) -> bytes:
    key = b""
    encoded = secret.strip().rstrip("=").replace("-", "+").replace("_", "/")
    with suppress(ValueError):
        key = b64decode(encoded + "=" * (-len(encoded) % 4), validate=True)
    if len(key) != KEY_BYTES:
        raise SettingsError(
            f"{where} must be {KEY_BYTES} random bytes in base64. Generate them with: "
            f"openssl rand -base64 {KEY_BYTES}"
        )
    return key


def parse_redact(top: Mapping[str, object], root: str) -> re.Pattern[str] | None:
    """Parse COORDINATION["REDACT"], a regular expression. None turns redaction off."""
    value = validators.optional(top, "REDACT", DEFAULT_REDACT)
    if value is False or validators.is_none(value):
        return None
    pattern = value.pattern if isinstance(value, re.Pattern) else value
    problem = f"it is {validators.shape(value)}"
    if isinstance(pattern, str):
        try:
            return re.compile(pattern.strip(), re.IGNORECASE)
        except (re.error, OverflowError, RecursionError, FutureWarning) as error:
            problem = f"{safe_repr(pattern)} is invalid: {error}"
    raise SettingsError(
        f"{root}['REDACT'] must be a regular expression, such as 'password|token', or None; but "
        f"{problem}."
    )


def parse_audit_keys(top: Mapping[str, object], root: str) -> Mapping[str, str]:
    """Parse COORDINATION["AUDIT_KEYS"]. If it is missing, the result is empty."""
    raw = validators.optional(top, "AUDIT_KEYS", None)
    return MappingProxyType({}) if raw is None else validators.keys(raw, f"{root}['AUDIT_KEYS']")
