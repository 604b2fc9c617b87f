"""Reports writes that were rejected for a stale token, for the lock's dashboard page."""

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
    """Report a StaleToken that this block raises, and re-raise it.

    `what` describes the target of the write, if the error's `name` does not.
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
    """Return the grant's lock key and owner. Both are empty for a bare token number."""
    if not isinstance(token, IdentifiedGrant):
        return "", ""
    return key_of(token.store, token.resource.kind, token.resource.name), token.owner
