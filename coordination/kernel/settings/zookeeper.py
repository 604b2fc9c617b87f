"""Parses the login, ACL and TLS options of a ZooKeeper store."""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field

from coordination.kernel.settings import validators
from coordination.kernel.settings.logins import login_part
from coordination.kernel.settings.validators import SettingsError

DIGEST, SASL = "digest", "sasl"
_FILES = ("CA", "CERTIFICATE", "KEY")
SECURITY_OPTIONS = ("USERNAME", "PASSWORD", "AUTH", "ACL", "TLS", *_FILES)
_IDENTITY = re.compile(
    r"world:anyone|digest:[^:]+:[A-Za-z0-9+/]{27,}={0,2}|(?!world:|digest:|auth:)[a-z0-9]+:.+"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class ZooKeeperSecurity:
    """How a ZooKeeper store connects and logs in, and which identities may use its nodes."""

    username: str = ""
    password: str = field(default="", repr=False)
    auth: str = DIGEST
    acl: tuple[str, ...] = field(default=(), repr=False)
    """The identities, as ``scheme:id``, that may use the nodes in addition to `username`."""
    tls: bool = False
    ca: str = ""
    certificate: str = ""
    key: str = ""

    @property
    def files(self) -> list[str]:
        """The paths of the certificate and key files."""
        return [path for path in (self.ca, self.certificate, self.key) if path]


def parse_security(options: Mapping[str, object], where: str) -> ZooKeeperSecurity:
    """Parse the `SECURITY_OPTIONS` in a store's OPTIONS. An empty value counts as not set."""
    given = {key: value for key, value in options.items() if value not in (None, "")}
    username, password = (login_part(given, key, where) for key in ("USERNAME", "PASSWORD"))
    if bool(username) != bool(password) or ("AUTH" in given and not username):
        raise SettingsError(
            f"{where} needs both 'USERNAME' and 'PASSWORD' to log in. If they come from "
            "environment variables, set those."
        )
    if ":" in username:
        raise SettingsError(f"{where}['USERNAME'] must not contain ':'. Choose another name.")
    ca, certificate, key = (
        validators.text(given, name, None, where) if name in given else "" for name in _FILES
    )
    if key and not certificate:
        raise SettingsError(
            f"{where}['KEY'] needs 'CERTIFICATE' as well. Set it to the path of the TLS client "
            "certificate that belongs to this private key."
        )
    tls = validators.flag(given, "TLS", default=bool(ca or certificate), where=where)
    if not tls and (ca or certificate):
        raise SettingsError(
            f"{where} names TLS files, but 'TLS' is off. Turn it on, or remove the file options."
        )
    auth = validators.choice("login", given.get("AUTH", DIGEST), (DIGEST, SASL), f"{where}['AUTH']")
    return ZooKeeperSecurity(
        username=username,
        password=password,
        auth=auth,
        acl=_identities(given.get("ACL", ()), f"{where}['ACL']"),
        tls=tls,
        ca=ca,
        certificate=certificate,
        key=key,
    )


def _identities(raw: object, where: str) -> tuple[str, ...]:
    # A string is not split at commas, because the subject of a certificate contains them.
    entries = [raw] if isinstance(raw, str) else raw
    if not isinstance(entries, list | tuple) or not all(
        isinstance(entry, str) and entry.isprintable() and _IDENTITY.fullmatch(entry)
        for entry in entries
    ):
        # The value is not shown, because it may hold a password in place of its hash.
        raise SettingsError(
            f"{where} must be a list of identities such as 'sasl:NAME', 'digest:NAME:HASH', "
            "'x509:SUBJECT' or 'world:anyone'."
        )
    return tuple(entries)
