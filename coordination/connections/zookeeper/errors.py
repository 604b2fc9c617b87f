"""Translates ZooKeeper's error replies into Concord's errors."""

from kazoo import exceptions as kazoo

from coordination.exceptions import CoordinationError, OutcomeUnknown, StoreUnavailable


class ZooKeeperRefused(CoordinationError):
    """ZooKeeper rejected a request because of a node's state. Nothing was applied.

    The node is missing, already exists, has another version or still has children. For a read, this
    always means that the node does not exist.
    """

    def __init__(self, error_code: str, *, store: str | None = None, index: int = 0) -> None:
        super().__init__(f"ZooKeeper refused: {error_code}", store=store, reason=error_code)
        self.error_code = error_code
        """ZooKeeper's error: ``NoNode``, ``NodeExists``, ``BadVersion`` or ``NotEmpty``."""
        self.index = index
        """The index of the failed step in a `Multi`."""


class ZooKeeperDenied(StoreUnavailable):
    """ZooKeeper rejected the request because of an ACL, a quota or the server's own state."""


class ReplyLost(StoreUnavailable):
    """The connection was lost before the reply to a read arrived. It is safe to retry."""


CONNECTION_ERRORS = (
    kazoo.ConnectionLoss,
    kazoo.ConnectionClosedError,
    kazoo.SessionExpiredError,
    kazoo.OperationTimeoutError,
    kazoo.SessionMovedError,
)
"""The errors for a connection or session that ended before the reply arrived."""


_CONFLICTS = frozenset({"NoNode", "NodeExists", "BadVersion", "NotEmpty"})
"""The ZooKeeper errors that report a node's state, such as that it is missing or not empty.

After any other error, the caller can conclude nothing about the node.
"""
_DENIALS = {
    "NoAuth": (
        "An ACL denies access. Check USERNAME and PASSWORD in the store's OPTIONS, because a "
        "digest login succeeds even with a wrong password, or grant cdrw on the node to this user."
    ),
    "InvalidACL": "The server rejects the ACL of new nodes. Check AUTH and ACL in the OPTIONS.",
    "SessionClosedRequireSasl": (
        "The server requires authentication. Set USERNAME, PASSWORD and AUTH in the OPTIONS."
    ),
    "QuotaExceeded": "Raise the quota of the store's nodes.",
    "ThrottledOp": "The server is overloaded; try again later.",
    "NotReadOnlyCall": "The server is read-only, because it has lost its quorum.",
    "Unimplemented": "The server is too old for this request.",
    "BadArguments": "Check the path in the store's LOCATION.",
    "NoChildrenForEphemerals": "The path in the store's LOCATION leads through an ephemeral node.",
    "EphemeralOnLocalSession": "Set localSessionsUpgradingEnabled=true on the server.",
}
"""Maps each ZooKeeper error that denies a request to advice for the error message.

A denied request was not applied.
"""


def translate_error(
    error: Exception, *, store: str, path: str, index: int = 0
) -> CoordinationError:
    """Translate a ZooKeeper error reply into a Concord error.

    Only NoNode, NodeExists, BadVersion and NotEmpty become ZooKeeperRefused.
    """
    code = type(error).__name__.removesuffix("Error")
    if code in _CONFLICTS:
        return ZooKeeperRefused(code, store=store, index=index)
    message = f"ZooKeeper store {store!r} returned {code} for {path}."
    if code in _DENIALS:
        return ZooKeeperDenied(f"{message} {_DENIALS[code]}", store=store, reason=code)
    return OutcomeUnknown(message, store=store, reason=code)
