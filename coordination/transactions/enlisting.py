"""What a body has enlisted becomes branches of its transaction, before its own work lasts.

The branch has not voted yet, so nothing can be committed that they are not part of. If the body is
run again, it has to enlist the same again.
"""

import json
from collections.abc import Sequence
from typing import Any

from coordination.connections import blocks
from coordination.failpoints import hit
from coordination.transactions import messages
from coordination.transactions.context import Context
from coordination.transactions.coordinator import identity, store
from coordination.transactions.plan import Enlisted
from coordination.transactions.types import Phase, Protocol, Work

BRANCHES_MAX = 64
"""Of one transaction."""

REFUSALS = {
    "differs": "when it was run before, its body enlisted other work: it has to enlist the same",
    "late": "it had voted, or the transaction was decided, before its body had enlisted more",
    "full": f"with what its body enlists, the transaction has more than {BRANCHES_MAX} branches",
}


def enlist(work: Work, context: Context) -> None:
    """Make it durable, and ask for what is not to be run in this process: that is in `joined`.

    Ends the body with a no where it cannot be. Raises StoreUnavailable or OutcomeUnknown.
    """
    if not context.enlisted and (work.attempt == 1 or _is_fixed(work.protocol)):
        return
    if _is_fixed(work.protocol):
        context.vote_no(
            f"its body begins a transaction, which protocol {work.protocol.value!r} cannot take "
            "in: who votes, and when, is fixed before it begins"
        )
    # Inside the branch's transaction it would last only if the branch does.
    with blocks.outside_transaction(store().using):
        joined = _enlist(work, context.enlisted)
    if isinstance(joined, str):
        context.vote_no(joined)
    if context.enlisted:
        context.joined = joined


def _is_fixed(protocol: Protocol) -> bool:
    """Whether all branches have to be known before the first is asked."""
    return protocol.in_turn or protocol is Protocol.PAXOS


def _enlist(work: Work, parts: Sequence[Enlisted]) -> tuple[int, ...] | str:
    """The numbers of those that are to be run here, or why there are none."""
    rows = [_row(part) for part in parts]
    hit("branch.enlist.before")
    answer = store().enlist(work.gid, work.seq, rows, most=BRANCHES_MAX, by=identity())
    if answer is None:
        return "its body begins a transaction, and that of the branch is another project's"
    if answer[0] != "enlisted":
        return REFUSALS[answer[0]]
    hit("branch.enlist.after")
    here = [seq for seq, part in zip(answer[1], parts, strict=True) if part.inline]
    if len(here) == len(parts):
        return tuple(here)
    for snapshot in store().snapshots([work.gid]):
        others = [branch for branch in snapshot.branches if branch.seq in answer[1]]
        wanted = [(Phase.PREPARE, branch) for branch in others if branch.seq not in here]
        messages.send(snapshot, wanted, resend=False)
    return tuple(here)


def _row(part: Enlisted) -> dict[str, Any]:
    return {
        "participant": part.participant,
        "node": part.node,
        "using": part.using,
        "mode": part.mode,
        "args": json.loads(part.args_json),
    }
