"""Reads the output of Redis's `INFO` command."""

from collections.abc import Mapping

from coordination.connections.redis.errors import is_rejection
from coordination.connections.redis.store import RedisStore
from coordination.exceptions import CoordinationError

ServerInfo = Mapping[str, str]


def server_info(store: RedisStore, *, at: str) -> ServerInfo:
    """Return the `INFO` fields of the server that holds the key `at`, or {} if INFO is denied.

    Raises StoreUnavailable or OutcomeUnknown if the server does not respond.
    """
    try:
        return _fields(store.call_at_key(at, "INFO"))
    except CoordinationError as error:
        if not is_rejection(error):
            raise
        return {}


def info_by_server(store: RedisStore) -> Mapping[str, ServerInfo]:
    """Return the `INFO` fields of every primary, by address."""
    try:
        replies = store.call_all("INFO")
    except CoordinationError as error:
        if not is_rejection(error):
            raise
        return {store.address: {}}
    return {address: _fields(reply) for address, reply in replies.items()}


def _fields(reply: bytes) -> ServerInfo:
    lines = reply.decode(errors="replace").splitlines()
    return dict(line.split(":", 1) for line in lines if ":" in line)
