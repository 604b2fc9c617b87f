"""Every monkeypatch that Concord applies to kazoo.

The `wrap_` functions patch one of Concord's own clients before it starts. Each wrapper receives
kazoo's original method as its first argument.
"""

from collections.abc import Callable
from functools import partial
from typing import Any


def wrap_connect(client: Any, wrapper: Callable[..., Any]) -> None:
    """Wrap each attempt to connect and log in to a server. kazoo only logs why one fails."""
    client._connection._connect = partial(wrapper, client._connection._connect)


def wrap_handshake(client: Any, wrapper: Callable[..., Any]) -> None:
    """Wrap each request of the handshake. kazoo has no setting for its timeout."""
    client._connection._invoke = partial(wrapper, client._connection._invoke)


def wrap_create_connection(client: Any, wrapper: Callable[..., Any]) -> None:
    """Wrap the opening of each socket. kazoo does not accept an `SSLContext`."""
    client.handler.create_connection = partial(wrapper, client.handler.create_connection)


def wrap_select(client: Any, wrapper: Callable[..., Any]) -> None:
    """Wrap each wait for a socket. kazoo overlooks data that TLS has already decrypted."""
    client.handler.select = partial(wrapper, client.handler.select)
