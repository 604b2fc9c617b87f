"""Parses COORDINATION["TRUSTED_PROXIES"], and finds a client's address behind those proxies."""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address, ip_network
from typing import Final

from coordination.kernel.reprs import short_repr
from coordination.kernel.settings import validators

UNIX: Final = "unix"
_WITH_PORT: Final = re.compile(r"\[(.+)\](?::\d+)?|([\d.]+):\d+")


@dataclass(frozen=True, slots=True)
class TrustedProxies:
    """The peers whose `X-Forwarded-For` header is believed."""

    networks: tuple[IPv4Network | IPv6Network, ...]
    has_unix_socket: bool

    def client_address(self, peer: str, forwarded_for: str) -> str:
        """Return the nearest address that is not a trusted proxy's.

        Each proxy appends its peer to the header, so the client may have forged all before that.
        """
        for entry in reversed(forwarded_for.split(",")):
            if not self._trusts(peer) or (address := _parse_address(entry)) is None:
                break
            peer = str(address)
        return peer

    def _trusts(self, peer: str) -> bool:
        if (address := _parse_address(peer)) is None:
            return self.has_unix_socket and not peer
        return any(address in network for network in self.networks)


def parse_trusted_proxies(top: Mapping[str, object], root: str) -> TrustedProxies:
    """Validate a list of addresses, networks and "unix". Raises SettingsError."""
    where = f"{root}['TRUSTED_PROXIES']"
    texts = validators.texts(top.get("TRUSTED_PROXIES"), where)
    entries = [entry for text in texts for entry in text.replace(",", " ").split()]
    networks = tuple(_parse_network(entry, where) for entry in entries if entry != UNIX)
    return TrustedProxies(networks, UNIX in entries)


def _parse_network(entry: str, where: str) -> IPv4Network | IPv6Network:
    try:
        if entry != "*" and (network := ip_network(entry)).prefixlen:
            return network
        problem = "would let every client choose its own address"
    except ValueError:
        problem = "is neither an IP address nor a network without host bits"
    raise validators.SettingsError(
        f"{where}: {short_repr(entry)} {problem}. List your proxies, such as '10.0.0.7' or "
        f"'10.0.0.0/24', or {UNIX!r} for a proxy that connects through a Unix socket."
    )


def _parse_address(text: str) -> IPv4Address | IPv6Address | None:
    if match := _WITH_PORT.fullmatch(text := text.strip()):
        text = match[1] or match[2]
    try:
        address = ip_address(text.partition("%")[0])  # PostgreSQL's `inet` has no zones
    except ValueError:
        return None
    return getattr(address, "ipv4_mapped", None) or address
