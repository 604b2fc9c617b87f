"""List and release holds: the counter and queue capacity that this node's transactions reserved.

A branch is retried until it has finished, so normal recovery does not need this module. Operators
use it to see what open transactions have reserved, and to release the holds of transactions whose
rows were lost.
"""

from collections.abc import Iterator
from typing import NamedTuple

from coordination import conf
from coordination.exceptions import CoordinationError, NotSupportedByStore
from coordination.kernel.transaction_ids import parse_branch_gid
from coordination.transactions.participants.effect_providers import COUNTER, QUEUE, provider_of


class OpenHold(NamedTuple):
    """Capacity in a counter or queue that is reserved for a transaction."""

    gid: str
    branch: str
    kind: str
    """Whether the capacity is reserved in a counter (COUNTER) or in a queue (QUEUE)."""
    name: str
    store: str
    amount: int


class UnreachableStore(NamedTuple):
    """A store whose counter or queue reservations could not be listed, and the error's text."""

    store: str
    reason: str


def list_holds() -> tuple[list[OpenHold], list[UnreachableStore]]:
    """Return the counter and queue reservations in all stores, and the unreachable stores."""
    holds: list[OpenHold] = []
    unreachable: list[UnreachableStore] = []
    for alias in conf.current().stores:
        for kind in (COUNTER, QUEUE):
            try:
                holds += _holds_in(kind, alias)
            except NotSupportedByStore:
                continue
            except CoordinationError as error:
                unreachable.append(UnreachableStore(alias, str(error)))
    return holds, unreachable


def release(hold: OpenHold) -> bool:
    """Permanently release the counter or queue capacity that a transaction branch reserved.

    Return False if the branch's change to the counter or queue was already applied.
    """
    return provider_of(hold.kind).release_hold(hold.store, hold.name, hold.branch)


def _holds_in(kind: str, alias: str) -> Iterator[OpenHold]:
    for name, branch, amount in provider_of(kind).list_holds(alias):
        parsed = parse_branch_gid(branch)
        if parsed is not None and branch.startswith(f"cc:{conf.current().node}-"):
            yield OpenHold(parsed[0], branch, kind, name, alias, amount)
