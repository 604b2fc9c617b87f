"""Records writes rejected for a stale fencing token, so that the dashboard can show them."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Protocol, runtime_checkable

from coordination.exceptions import StaleToken
from coordination.fencing.tokens import Token
from coordination.locks.core.types import Resource
from coordination.locks.observe import stale_writes
from coordination.locks.observe.projection import key_of
from coordination.locks.observe.stale_writes import StaleWrite


@runtime_checkable
class IdentifiedGrant(Protocol):
    """The attributes of a grant that identify its lock and its owner."""

    @property
    def resource(self) -> Resource: ...

    @property
    def store(self) -> str: ...

    @property
    def owner(self) -> str: ...


@contextmanager
def report_stale_writes(token: Token | None, *, what: str = "") -> Iterator[None]:
    """Record a StaleToken raised in this block for the dashboard, then re-raise it.

    `what` describes the target of the rejected write. It defaults to the error's `name`.
    """
    try:
        yield
    except StaleToken as error:
        if error.token is not None:
            key, owner = _lock_of(token)
            stale_writes.record_stale_write(
                StaleWrite(
                    what=what or str(error.name),
                    token=error.token,
                    newer=error.newer,
                    key=key,
                    owner=owner,
                )
            )
        raise


def _lock_of(token: object) -> tuple[str, str]:
    """Return the lock's `LockRecord` key and its owner if `token` is a grant, else `("", "")`."""
    if not isinstance(token, IdentifiedGrant):
        return "", ""
    return key_of(token.store, token.resource.kind, token.resource.name), token.owner
