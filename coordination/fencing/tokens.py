"""Validates the `token` argument (the fencing token) of a write, before any I/O."""

from enum import Enum
from typing import Final, Literal, Protocol

from coordination.exceptions import InvalidArgument
from coordination.kernel.reprs import short_repr

TOKEN_MAX = 2**53 - 1
REMEDY = (
    "pass the grant of the lock that guards the data, or UNFENCED to write without checking the "
    "fencing token"
)


class Way(Enum):
    """The ways to write without a fencing token.

    Pickles refer to this class, so do not rename it.
    """

    UNFENCED = "UNFENCED"
    """The caller explicitly opted out of fencing."""
    RAW = "RAW"
    """A write by `loaddata`, which saves the row with the fencing token from the fixture."""

    def __repr__(self) -> str:
        return self.value


UNFENCED: Final = Way.UNFENCED
"""Write without comparing tokens, and leave the stored token unchanged."""


class FencingGrant(Protocol):
    """The part of a lock's grant that fencing needs."""

    @property
    def token(self) -> int: ...

    def ensure_held(self) -> None:
        """Raise LockLost unless this process still holds the lock."""


Token = FencingGrant | int | Literal[Way.UNFENCED]
"""What a fenced write accepts as `token`: a lock's grant, a fencing token, or `UNFENCED`."""
Fence = int | Way
"""A validated `token` argument: a fencing token, or a `Way` member for a write that has none."""


def validate_token(token: Token | None, *, what: str) -> int | Literal[Way.UNFENCED]:
    """Return the fencing token's number, or UNFENCED if `token` is UNFENCED.

    Raises InvalidArgument for an invalid token, and LockLost for a grant that is already lost.
    """
    if token is None:
        raise InvalidArgument(f"{what} needs a token: {REMEDY}.")
    if token is Way.UNFENCED:
        return Way.UNFENCED
    if isinstance(token, int):
        return _number(token, what)
    if not hasattr(token, "ensure_held") or not hasattr(token, "token"):
        hint = " For a multilock, pass one of its .tokens." if hasattr(token, "tokens") else ""
        raise InvalidArgument(
            f"{what} takes a grant, its token or UNFENCED, not {short_repr(token)}.{hint}"
        )
    token.ensure_held()
    return _number(token.token, what)


def _number(token: int, what: str) -> int:
    if isinstance(token, bool) or not 0 < token <= TOKEN_MAX:
        raise InvalidArgument(f"{what} takes a token from 1 to 2^53-1, not {short_repr(token)}.")
    return token
