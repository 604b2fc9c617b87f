"""The global ids (gids) of distributed transactions and of their branches.

A branch is one participant's part of a transaction. A node is one service that uses Concord.

- A gid is ``<node>-<8 hex: seconds>-<16 hex: random>``, or ``<node>-key-<32 hex>`` for a
  transaction with an idempotency key.
- A branch gid, the branch's name in ``pg_prepared_xacts``, is ``cc:<gid>:<seq>``. If a Paxos quorum
  stores the transaction's outcome, it is ``cc:<gid>:<seq>:<branches>:<period>``. The extra fields
  (see `QuorumSpec`) let recovery find the outcome without the coordinator's database.
"""

import hashlib
import re
from dataclasses import dataclass
from functools import lru_cache

from coordination.exceptions import InvalidArgument
from coordination.kernel.names import NODE_PATTERN
from coordination.kernel.reprs import short_repr

GID_PATTERN = re.compile(
    rf"{NODE_PATTERN.pattern}-(?:[0-9a-f]{{8}}-[0-9a-f]{{16}}|key-[0-9a-f]{{32}})"
)
BRANCH_GID_PATTERN = re.compile(
    rf"cc:({GID_PATTERN.pattern}):([1-9][0-9]{{0,4}})(?::([0-9]{{1,5}}):([0-9]{{1,7}}))?"
)
GID_RANDOM_BYTES = 8
SEQ_MAX = 32_767


@dataclass(frozen=True, slots=True)
class QuorumSpec:
    """Identifies the Paxos registers (write-once values) that record a transaction's outcome."""

    branches: int
    """The number of branches, if each branch stores its vote in a Paxos register of its own.

    It is 0 if a single register holds the whole transaction's outcome.
    """
    period: int
    """The day on which the transaction began, in days since 1970.

    Pruning uses the day to find the Paxos registers that are old enough to delete.
    """


def make_gid(node: str, seconds: int, random_bytes: bytes) -> str:
    """Return a new global transaction id (gid) from a node name, the Unix time and 8 random bytes.

    The time precedes the random part so that one node's gids sort, and index, by age (until 2106).
    """
    _require_node(node)
    if len(random_bytes) != GID_RANDOM_BYTES:
        raise InvalidArgument(
            f"a gid (global transaction id) takes {GID_RANDOM_BYTES} random bytes, "
            f"not {random_bytes!r}."
        )
    return f"{node}-{seconds & 0xFFFFFFFF:08x}-{random_bytes.hex()}"


def keyed_gid(node: str, name: str, key: str) -> str:
    """Return a deterministic transaction id (gid) for a node, transaction name and
    idempotency key.
    """
    _require_node(node)
    # Prefix each part with its length, so that ("ab", "c") and ("a", "bc") get different gids.
    parts = (part.encode() for part in (node, name, key))
    joined = b"".join(len(part).to_bytes(4, "big") + part for part in parts)
    return f"{node}-key-{hashlib.sha256(joined).hexdigest()[:32]}"


def is_gid(text: object) -> bool:
    """Return whether ``text`` has the form of a global transaction id (gid)."""
    return isinstance(text, str) and GID_PATTERN.fullmatch(text) is not None


def node_of(gid: str) -> str:
    """Return the name of the service (node) that began the transaction with the id `gid`."""
    if not is_gid(gid):
        raise InvalidArgument(f"{short_repr(gid)} is not a gid (global transaction id).")
    return gid.rsplit("-", 2)[0]


@lru_cache(maxsize=1_024)
def branch_gid(gid: str, seq: int, quorum: QuorumSpec | None = None) -> str:
    """Return the id of one participant's part (branch) of the transaction `gid`.

    `seq` is the branch's number. The id is the name that is passed to ``PREPARE TRANSACTION``.
    """
    if not is_gid(gid) or not 1 <= seq <= SEQ_MAX:
        raise InvalidArgument(
            f"Cannot make a branch gid from gid {short_repr(gid)} and seq {seq!r}. The gid must "
            f"be a global transaction id, and seq a branch number from 1 to {SEQ_MAX}."
        )
    if quorum is None:
        return f"cc:{gid}:{seq}"
    return f"cc:{gid}:{seq}:{quorum.branches}:{quorum.period}"


def parse_branch_gid(text: str) -> tuple[str, int] | None:
    """Split a prepared transaction's name into the transaction id and the branch number.

    Return None if Concord did not create the name.
    """
    match = BRANCH_GID_PATTERN.fullmatch(text)
    if match is None or int(match[2]) > SEQ_MAX:
        return None
    return match[1], int(match[2])


def quorum_spec_of(branch_gid: str) -> QuorumSpec | None:
    """Return the `QuorumSpec` encoded in a branch's id, or None if its transaction uses no
    quorum.
    """
    match = BRANCH_GID_PATTERN.fullmatch(branch_gid)
    if match is None or match[3] is None:
        return None
    return QuorumSpec(branches=int(match[3]), period=int(match[4]))


def _require_node(node: str) -> None:
    if NODE_PATTERN.fullmatch(node) is None:
        raise InvalidArgument(
            f"{short_repr(node)} is not a node name. It must match {NODE_PATTERN.pattern}."
        )
