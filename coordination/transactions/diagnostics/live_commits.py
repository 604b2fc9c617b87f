"""Describes a commit that the coordinator does not know yet, in the terms of those that it does."""

from django.utils.translation import gettext as _

from coordination.kernel.transaction_ids import node_of
from coordination.security.redaction import redact_text
from coordination.transactions.core.live_commit import LiveCommit, Part, PartState
from coordination.transactions.core.types import BLOCK_PARTICIPANT, Form, Mode, Outcome
from coordination.transactions.diagnostics.explanation import (
    BranchProgress,
    Explanation,
    TransactionProgress,
)


def progress_of(commit: LiveCommit) -> TransactionProgress:
    """Return the commit's state, with a branch for each written database."""
    branches = tuple(
        BranchProgress(
            seq=part.seq,
            participant=BLOCK_PARTICIPANT + part.alias,
            node=node_of(commit.gid),
            using=part.alias,
            mode=Mode.XA,
            form=Form.LAST if part is commit.decider else Form.PREPARE,
            ended=part not in commit.pending + commit.lost,
            error=part.error,
        )
        for part in commit.parts
    )
    return TransactionProgress(
        gid=commit.gid,
        name=commit.name,
        outcome=commit.outcome,
        reason=redact_text(commit.reason),
        ended=commit.has_ended,
        heuristic="",
        acknowledged=False,
        age_ms=commit.age_ms,
        remaining_ms=commit.limit_ms - commit.age_ms,
        decided_age_ms=None if commit.outcome is None else commit.age_ms,
        next_sweep_ms=None,
        continuation_pending=False,
        branches=branches,
    )


def explain(commit: LiveCommit, *, stuck_ms: int, resend_after_ms: int) -> Explanation:
    """Explain what the commit waits for, in the active language."""
    blocks = [_describe(part) for part in commit.in_the_way]
    if commit.lost and commit.prepared:
        blocks.append(_orphan_advice(commit))
    return Explanation(
        gid=commit.gid,
        stuck=bool(commit.lost) or commit.is_stuck(stuck_ms=stuck_ms, late_ms=resend_after_ms),
        since_ms=commit.age_ms,
        next=_next_step(commit),
        who=_("an operator") if commit.lost else _("its caller, a blocked request or a sweeper"),
        blocks=tuple(blocks),
        retry_ms=None,
    )


def _next_step(commit: LiveCommit) -> str:
    if commit.outcome is None:
        return _("the decision of database {alias}").format(alias=repr(commit.decider.alias))
    if commit.has_ended:
        return _("its lost writes to be repaired") if commit.lost else ""
    is_committed = commit.outcome is Outcome.COMMITTED
    action = _("{branches} to be committed") if is_committed else _("{branches} to be rolled back")
    return action.format(branches=", ".join(part.alias for part in commit.pending))


def _describe(part: Part) -> str:
    match part.state:
        case PartState.UNREADABLE:
            return part.error
        case PartState.UNCONFIRMED:
            text = _("database {alias} waits for a synchronous standby")
        case PartState.REPLACED:
            text = _("database {alias} was removed or replaced, and has no record of the commit")
        case _:
            text = _("database {alias} has lost its part of the commit")
    return text.format(alias=repr(part.alias))


def _orphan_advice(commit: LiveCommit) -> str:
    flags = {
        Outcome.COMMITTED: "--commit",
        Outcome.ABORTED: "--abort",
        None: "--abort (or --commit)",
    }
    command = f"manage.py concord resolve {commit.gid} --orphan {flags[commit.outcome]}"
    text = _("point the alias at the original database or, if that is gone, run: {command}")
    return text.format(command=f"{command} --reason '...'")
