"""The address on which the demo serves."""

import socket
from dataclasses import dataclass

from config.servers import ServerError

_LOOPBACK_OF_WILDCARD = {"0": "127.0.0.1", "0.0.0.0": "127.0.0.1", "::": "::1"}  # noqa: S104


@dataclass(frozen=True, slots=True)
class WebAddress:
    """A host to listen on, without brackets, and a port."""

    host: str
    port: int

    @classmethod
    def parse(cls, text: str, *, use_ipv6: bool = False) -> WebAddress:
        """Parse `port` or `host:port`. Raises ServerError."""
        host, _, port = text.rpartition(":")
        is_bare_ipv6 = ":" in host and not host.startswith("[")
        if is_bare_ipv6 or not port.isdecimal() or not 0 < int(port) < 65_536:
            raise ServerError(f"{text!r} is not a port from 1 to 65535, or host:port")
        loopback = "::1" if use_ipv6 else "127.0.0.1"
        return cls(host.strip("[]") or loopback, int(port))

    @property
    def url(self) -> str:
        """The address for a browser on this machine."""
        return f"http://{self._url_host}:{self.port}/"

    @property
    def allowed_hosts(self) -> str:
        """The value of ALLOWED_HOSTS. Other machines may know a wildcard address by any name."""
        if self.host in _LOOPBACK_OF_WILDCARD:
            return "*"
        return f"{self._url_host},127.0.0.1,localhost"

    @property
    def _url_host(self) -> str:
        host = _LOOPBACK_OF_WILDCARD.get(self.host, self.host)
        return f"[{host}]" if ":" in host else host

    def check_free(self) -> None:
        """Raise ServerError if a server could not listen here."""
        family = socket.AF_INET6 if ":" in self.host else socket.AF_INET
        try:
            with socket.socket(family) as probe:
                probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                probe.bind((self.host, self.port))
        except OSError as error:
            other = 8002 if self.port == 8001 else 8001
            raise ServerError(
                f"port {self.port} cannot be used on {self.host} ({error.strerror}).\n"
                f"Choose another, as in `python manage.py runserver {other}` "
                f"or `make up PORT={other}`."
            ) from error
