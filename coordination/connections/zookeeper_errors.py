"""What ZooKeeper refuses, as errors of ours."""

from kazoo import exceptions as kazoo

from coordination.exceptions import CoordinationError, OutcomeUnknown, StoreUnavailable


class ZooKeeperRefused(CoordinationError):
    """A node is missing, present or changed, unlike the request assumed; nothing was applied.

    For a read this always means that the node does not exist.
    """

    def __init__(self, word: str, *, store: str | None = None, index: int = 0) -> None:
        super().__init__(f"ZooKeeper refused: {word}", store=store, reason=word)
        self.word = word
        """ZooKeeper's own word: ``NoNode``, ``NodeExists``, ``BadVersion`` or ``NotEmpty``."""
        self.index = index
        """Which step of a `Commit` was refused, from 0."""


class ZooKeeperDenied(StoreUnavailable):
    """An ACL, a quota or the server's own state made it reject the request."""


class ReplyLost(StoreUnavailable):
    """The connection ended before the answer to what changes nothing came: ask again."""


NOT_ANSWERED = (
    kazoo.ConnectionLoss,
    kazoo.ConnectionClosedError,
    kazoo.SessionExpiredError,
    kazoo.OperationTimeoutError,
    kazoo.SessionMovedError,
)
"""The connection or the session ended before the answer came."""


_CONFLICTS = frozenset({"NoNode", "NodeExists", "BadVersion", "NotEmpty"})
"""Replies about the state of a node. Every other error says nothing about it."""
_DENIALS = {
    "NoAuth": (
        "An ACL denies access. Concord does not authenticate: grant cdrw on the store's nodes to "
        "world:anyone, or to the addresses of its hosts."
    ),
    "InvalidACL": "The server must allow new nodes with the ACL world:anyone.",
    "SessionClosedRequireSasl": "The server requires authentication, which Concord cannot do.",
    "QuotaExceeded": "Raise the quota of the store's nodes.",
    "ThrottledOp": "The server is overloaded; try again later.",
    "NotReadOnlyCall": "The server is read-only, because it has lost its quorum.",
    "Unimplemented": "The server is too old for this request.",
    "BadArguments": "Check the path in the store's LOCATION.",
    "NoChildrenForEphemerals": "The path in the store's LOCATION leads through an ephemeral node.",
    "EphemeralOnLocalSession": "Set localSessionsUpgradingEnabled=true on the server.",
}
"""Errors after which nothing was applied, with the fix for each."""


def refusal(error: Exception, *, store: str, path: str, index: int = 0) -> CoordinationError:
    """Translate an error reply: only a conflict becomes a ZooKeeperRefused."""
    code = type(error).__name__.removesuffix("Error")
    if code in _CONFLICTS:
        return ZooKeeperRefused(code, store=store, index=index)
    message = f"ZooKeeper store {store!r} answered {code} for {path}."
    if code in _DENIALS:
        return ZooKeeperDenied(f"{message} {_DENIALS[code]}", store=store, reason=code)
    return OutcomeUnknown(message, store=store, reason=code)
