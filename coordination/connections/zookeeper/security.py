"""Adds TLS and a login to a kazoo client, and builds the ACL of a store's nodes."""

import contextlib
import importlib.util
import logging
import socket
import ssl
from collections.abc import Callable
from typing import Any

from kazoo.client import KazooClient
from kazoo.exceptions import (
    AuthFailedError,
    ConnectionDropped,
    SASLException,
    SessionClosedRequireSaslError,
)
from kazoo.protocol import serialization as wire
from kazoo.security import ACL, OPEN_ACL_UNSAFE, make_acl, make_digest_acl_credential

from coordination.connections import tls
from coordination.connections.zookeeper import kazoo_patches
from coordination.exceptions import NotSupportedByStore
from coordination.kernel.settings.zookeeper import SASL, ZooKeeperSecurity

LOGIN_FAILED = "authentication failed; check USERNAME, PASSWORD and AUTH in the store's OPTIONS"


def require_sasl_package(security: ZooKeeperSecurity, *, store: str) -> None:
    """Raise NotSupportedByStore if the store logs in with SASL and pure-sasl is not installed."""
    if security.auth == SASL and importlib.util.find_spec("puresasl") is None:
        raise NotSupportedByStore(
            f"ZooKeeper store {store!r} logs in with SASL, which needs the package pure-sasl. "
            "Install django-concord[zookeeper-sasl].",
            store=store,
        )


def node_acl(security: ZooKeeperSecurity) -> list[ACL]:
    """Return the ACL for the store's nodes, which admits only the configured identities.

    Those are the store's login and the entries of its ACL option, and each gets all permissions. If
    there are none, the nodes are open to all clients. ZooKeeper's `auth` scheme is not used,
    because it would also admit any client with the same TLS certificate as this one.
    """
    identities = list(security.acl)
    if security.auth == SASL:
        identities.append(f"sasl:{security.username}")
    elif security.username:
        identities.append(
            f"digest:{make_digest_acl_credential(security.username, security.password)}"
        )
    acl = [make_acl(*identity.split(":", 1), all=True) for identity in identities]
    return acl or list(OPEN_ACL_UNSAFE)


def login_arguments(security: ZooKeeperSecurity) -> dict[str, Any]:
    """Return the arguments with which `KazooClient` logs in on each new connection."""
    username, password = security.username, security.password
    if security.auth == SASL:
        return {
            "sasl_options": {"mechanism": "DIGEST-MD5", "username": username, "password": password}
        }
    return {"auth_data": [("digest", f"{username}:{password}")]} if username else {}


def has_no_credentials(record: logging.LogRecord) -> bool:
    """Filter kazoo's log: return False for a record that could show a password or its hash."""
    secret = wire.Auth | wire.SASL | wire.SetACL | wire.Connect
    return not any(isinstance(argument, secret) for argument in record.args or ())


class ZooKeeperConnector:
    """Opens each connection of one kazoo client, and records why attempts fail.

    kazoo only logs these reasons. Its own TLS is not used, because that trusts the system's CAs in
    addition to the configured one.
    """

    def __init__(
        self, client: KazooClient, security: ZooKeeperSecurity, timeout_s: Callable[[], float]
    ) -> None:
        """Patch the kazoo `client` so that it opens its connections through this object.

        The client must not have been started yet.

        `timeout_s` returns how long opening a socket, or its TLS handshake, may take.
        """
        self.is_logged_in = False
        """Whether the latest connection has logged in. kazoo reports CONNECTED before that."""
        self.login_failed = False
        """Whether the server rejected the login. kazoo does not reconnect after that."""
        self._security, self._timeout_s = security, timeout_s
        self._host = ""
        self._failures: dict[tuple[str, int], str] = {}
        kazoo_patches.wrap_connect(client, self._connect)
        if security.tls:
            kazoo_patches.wrap_create_connection(client, self._open_tls)
            kazoo_patches.wrap_select(client, self._select)
        else:
            kazoo_patches.wrap_create_connection(client, self._open_plain)

    @property
    def failure(self) -> str:
        """Why the client could not connect to each server, or "" if no attempt has failed."""
        return LOGIN_FAILED if self.login_failed else "; ".join(sorted({*self._failures.values()}))

    def _connect(
        self, kazoo_connect: Callable[..., Any], host: str, address: str, port: int
    ) -> Any:
        self.is_logged_in, self._host = False, host
        try:
            timeouts = kazoo_connect(host, address, port)
        except (AuthFailedError, SASLException, SessionClosedRequireSaslError) as error:
            self.login_failed = True
            # kazoo handles only AuthFailedError. The others would kill its thread.
            raise AuthFailedError(LOGIN_FAILED) from error
        except ConnectionDropped as error:
            reason = str(error.__context__ or error)
            self._failures[address, port] = (
                tls.with_advice(reason) if self._security.tls else reason
            )
            raise
        self._failures.clear()
        self.is_logged_in = True
        return timeouts

    def _open_plain(
        self, kazoo_open: Callable[..., Any], *, address: tuple[str, int], **_: object
    ) -> socket.socket:
        plain: socket.socket = kazoo_open(address=address, timeout=self._timeout_s())
        return plain

    def _open_tls(
        self, kazoo_open: Callable[..., Any], *, address: tuple[str, int], **_: object
    ) -> socket.socket:
        # The files are read for each connection, so a renewed certificate needs no restart.
        security = self._security
        if problem := tls.file_problem(security.files):
            raise ConnectionDropped(problem)
        context = ssl.create_default_context(cafile=security.ca or None)
        if security.certificate:
            context.load_cert_chain(security.certificate, security.key or None)
        with contextlib.closing(self._open_plain(kazoo_open, address=address)) as plain:
            plain.settimeout(self._timeout_s())
            return context.wrap_socket(plain, server_hostname=self._host)

    def _select(self, kazoo_select: Callable[..., Any], readers: list[Any], *arguments: Any) -> Any:
        """Like `select`, but a socket with decrypted data in its TLS buffer counts as readable.

        Otherwise, when two replies arrive in one TLS record, kazoo would leave the second unread.
        """
        decrypted = [each for each in readers if hasattr(each, "pending") and each.pending()]
        return (decrypted, [], []) if decrypted else kazoo_select(readers, *arguments)
