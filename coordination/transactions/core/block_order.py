"""The order in which the branches of a committed block apply their work.

A message or task must not start before the block's rows are visible, and the database that
`atomic()` names must keep its locks until then. The branches therefore commit in stages, and each
stage waits for all earlier ones:

1. The block's databases that no `atomic()` names, unless they have messages.
2. The participants that only commit a prepared transaction in this node's databases.
3. The block's other databases, one at a time in Django's order, and the one with the messages and
   tasks last. Their votes have `after_commit` set.
4. All other branches: `tx.publish()`, participants with `ctx.after_commit()` or a `confirm`, and
   those of other nodes.

A last agent or last resource has no stage, because it is visible once the outcome is decided.
"""

from functools import partial
from itertools import groupby

from coordination.transactions.core.types import (
    BranchSnapshot,
    Form,
    Mode,
    Outcome,
    TransactionSnapshot,
)

PUBLISH_PARTICIPANT = "concord.queue.publish"


def stages(snapshot: TransactionSnapshot) -> list[list[BranchSnapshot]]:
    """Return the unfinished branches in groups, in the order in which they must commit."""
    unfinished = [b for b in snapshot.branches if b.form is Form.PREPARE and not b.finished]
    stage_of = partial(_stage_of, snapshot.node)
    return [list(stage) for _, stage in groupby(sorted(unfinished, key=stage_of), key=stage_of)]


def waiting(snapshot: TransactionSnapshot) -> set[int]:
    """Return the numbers of the branches that must not commit yet. Only a block has any."""
    if snapshot.outcome is not Outcome.COMMITTED:
        return set()
    if not any(branch.is_of_block for branch in snapshot.branches):
        return set()
    return {branch.seq for stage in stages(snapshot)[1:] for branch in stage}


def needs_only_commit(node: str, branch: BranchSnapshot) -> bool:
    """Return whether COMMIT PREPARED in a database of `node` is all that finishes the branch."""
    is_prepared_here = branch.mode is Mode.XA and branch.node == node and bool(branch.using)
    return is_prepared_here and (branch.is_of_block or not branch.after_commit)


def _stage_of(node: str, branch: BranchSnapshot) -> tuple[int, int]:
    if branch.is_of_block:
        # A repeated vote also sets `after_commit`. The order of `seq` still holds then.
        return (3, branch.seq) if branch.after_commit else (1, 0)
    if needs_only_commit(node, branch) and not branch.participant.startswith(PUBLISH_PARTICIPANT):
        return 2, 0
    return 4, 0
