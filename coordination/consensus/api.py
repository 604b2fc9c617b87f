"""The public API for consensus: named values that can be written only once (registers).

`register` gives access to one such value, and `register_group` to batches of them.
"""

from coordination.consensus.client.register import WriteOnce
from coordination.consensus.client.register_group import RegisterGroup, register_group
from coordination.consensus.core.reserved_names import check_not_reserved
from coordination.consensus.core.results import Chosen, RegisterResult, Unchosen, Unknown
from coordination.consensus.core.types import KEEP_FOREVER, Forgotten, Register
from coordination.consensus.stores.backends import default_kind, registers_of, resolve_using
from coordination.kernel.durations import Seconds
from coordination.kernel.names import Name

__all__ = [
    "Chosen",
    "Forgotten",
    "RegisterGroup",
    "RegisterResult",
    "Unchosen",
    "Unknown",
    "WriteOnce",
    "default_kind",
    "forget_before",
    "register",
    "register_group",
]


def register(
    name: Name,
    *,
    period: int = KEEP_FOREVER,
    opening: str | None = None,
    using: str | None = None,
    deadline: Seconds | None = None,
) -> WriteOnce:
    """Return a write-once register: a named value that the first writer decides for good.

    This does no I/O.

    Args:
        name: Identifies the register, together with `period` and `opening`. A str, int, UUID or
            path.
        period: A number that groups registers for `forget_before()`. By default, the register is
            never deleted.
        opening: The value that a quorum can choose in one round trip instead of two.
        using: "paxos", or the alias of a PostgreSQL or ZooKeeper store. The default is
            "paxos" if COORDINATION["CONSENSUS"] lists acceptors, and otherwise the
            first such store.
        deadline: The time limit for each call, in seconds. The default is the store's.

    Raises InvalidName, InvalidArgument or NotSupportedByStore.
    """
    identity = Register(name=check_not_reserved(name), period=period, opening=opening)
    return WriteOnce(identity, using=resolve_using(using), deadline=deadline)


def forget_before(period: int, *, using: str | None = None) -> None:
    """Delete the registers that have a lower `period`.

    All work that depends on them must have finished. Later calls on them raise RegisterForgotten.

    Raises StoreUnavailable or OutcomeUnknown. The call is safe to retry.
    """
    Register(name="floor", period=period)
    registers_of(resolve_using(using)).forget_before(period)
