"""Translates Redis's error replies into Concord's errors."""

import re
from collections.abc import Sequence

from coordination.exceptions import (
    CoordinationError,
    NotSupportedByStore,
    OutcomeUnknown,
    StoreUnavailable,
)

READONLY = "READONLY"
"""The error code with which a replica rejects a write."""
MIDWAY = "MIDWAY"
"""The error code that script_guard.lua gives to a script that failed after a write."""

# Redis returns these before it runs the command: it is busy, starting, full or read-only, or it
# denies access.
_NOT_SERVING = frozenset(
    {
        "LOADING",
        "BUSY",
        "MASTERDOWN",
        READONLY,
        "OOM",
        "CLUSTERDOWN",
        "MOVED",
        "ASK",
        "TRYAGAIN",
        "MISCONF",
        "NOREPLICAS",
        "NOAUTH",
        "NOPERM",
    }
)

# Redis 6.2 wraps the error of a script's command: "ERR Error running script …: -OOM …". A script
# that re-raises the error gives "@user_script: 38: -OOM …".
_INSIDE_SCRIPT = re.compile(r"^(?:ERR Error running script .*: )?@user_script: \d+: -([A-Z]+) ")
# A denial inside a script has no code of its own. The second text is that of Redis 7.2 and later.
_DENIED_IN_SCRIPT = re.compile(r"The user executing the script can't|ACL failure in script")


class RedisReplyError(CoordinationError):
    """Redis replied with an error."""

    def __init__(self, message: str, *, store: str | None = None) -> None:
        super().__init__(message, store=store, reason=message)
        inside = _INSIDE_SCRIPT.search(message)
        self.error_code = inside[1] if inside else message.partition(" ")[0]
        """Redis's error code, such as ``WRONGTYPE``."""


def translate_reply(error: RedisReplyError, alias: str) -> CoordinationError:
    """Return Concord's error for an error reply.

    The command was not applied, unless it is a script that failed after a write.
    """
    text = str(error)
    if error.error_code == MIDWAY:
        return _partly_applied("a script", text.removeprefix(f"{MIDWAY} "), alias)
    if _DENIED_IN_SCRIPT.search(text):
        return StoreUnavailable(
            f"Redis store {alias!r} refused the command: {text}",
            store=alias,
            reason=f"NOPERM {text}",
        )
    if error.error_code == "WRONGPASS":
        return StoreUnavailable(
            f"Redis store {alias!r} refused: {text} Check the user and the password. In a URL, "
            "a % that belongs to the password must be written as %25.",
            store=alias,
            reason=text,
        )
    if error.error_code in _NOT_SERVING or "max number of clients" in text:
        return StoreUnavailable(
            f"Redis store {alias!r} refused the command: {text}", store=alias, reason=text
        )
    if error.error_code == "CROSSSLOT":
        return NotSupportedByStore(
            f"Redis store {alias!r} is a cluster, and this operation needs keys that may be on "
            f"several of its servers: {text}",
            store=alias,
            reason=text,
        )
    if "SELECT is not allowed in cluster mode" in text:
        return NotSupportedByStore(
            f"Redis store {alias!r} is a cluster, which has only database 0. End its LOCATION "
            "with /0.",
            store=alias,
            reason=text,
        )
    if text.startswith("ERR unknown command"):
        return NotSupportedByStore(
            f"Redis store {alias!r} is too old (6.2 is needed) or has disabled this command: "
            f"{text}",
            store=alias,
            reason=text,
        )
    return RedisReplyError(text, store=alias)


def raise_batch_error(replies: Sequence[object]) -> None:
    """Raise one error for a batch of writes, if any of its `replies` is an error.

    That is OutcomeUnknown unless every write was rejected, because the others are not undone.
    """
    errors = [each for each in replies if isinstance(each, CoordinationError)]
    if not errors:
        return
    error = next((each for each in errors if each.applied is None), errors[0])
    if error.applied is None or len(errors) == len(replies):
        raise error
    raise _partly_applied("a batch", error.reason or str(error), error.store) from error


def _partly_applied(what: str, reason: str, alias: str | None) -> OutcomeUnknown:
    error = OutcomeUnknown(
        f"Redis store {alias!r}: {what} failed midway, and Redis does not undo its other writes: "
        f"{reason}",
        store=alias,
        reason=reason,
    )
    error.failed_midway = True
    return error


def is_rejection(error: CoordinationError) -> bool:
    """Return whether `error` means that the server is reachable but rejected this command."""
    is_unreachable = isinstance(error, StoreUnavailable | OutcomeUnknown)
    return not is_unreachable or (error.reason or "").startswith("NOPERM")
