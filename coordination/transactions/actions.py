"""The actions on transactions that the admin and the dashboard offer."""

from operator import attrgetter

from django.utils.text import format_lazy
from django.utils.translation import get_language, ngettext_lazy
from django.utils.translation import gettext_lazy as _

from coordination.base.admin.operator_actions import (
    ActionAttempt,
    ActionInputError,
    ActionMessage,
    AdminAction,
    operator_action,
    posted_number,
)
from coordination.security.audit.actions import Action
from coordination.transactions import operations
from coordination.transactions.diagnostics.remaining_work import RemainingWork, RemainingWorkCheck
from coordination.transactions.recovery import manual_steps, uncertain_pivots
from coordination.translatable import Text, join_sentences

_gid = attrgetter("name")


def _with_remaining(text: Text, remaining: RemainingWork) -> ActionMessage:
    return ActionMessage(join_sentences(text, remaining.text) if remaining.text else text)


@operator_action(
    Action.RETRY_TRANSACTION,
    _gid,
    AdminAction("retry_now", _("Retry now"), applies=lambda row: row.ended_at is None),
    needs_reason=False,
)
def retry(attempt: ActionAttempt, gid: str) -> ActionMessage:
    """Finish a transaction now, or say what it waits for. This action is idempotent."""
    reason = attempt.reason if attempt.in_admin else "retried from the dashboard"
    check = RemainingWorkCheck(gid, get_language())
    was_unfinished = operations.retry_now([gid], actor=attempt.actor, reason=reason, check=check)
    remaining = check.found
    if remaining.locked:
        return _with_remaining(_("The retry could not free the rows."), remaining)
    if was_unfinished and remaining.text:
        return _with_remaining(_("Retried the pending requests."), remaining)
    if was_unfinished:
        return ActionMessage(_("The transaction has finished, and its rows are free."))
    text = _("The transaction has already finished, so there is nothing to retry.")
    return ActionMessage(text)


@operator_action(Action.RETRY_ALL_TRANSACTIONS, _gid, needs_reason=False)
def retry_all(attempt: ActionAttempt, _gid: str) -> ActionMessage:
    """Retry all unfinished transactions."""
    reason, check = "retried all from the dashboard", RemainingWorkCheck()
    count = operations.retry_all_now(actor=attempt.actor, reason=reason, check=check)
    if not count and not check.found.locked:
        return ActionMessage(_("No transaction has pending requests."))
    text = format_lazy(_("Transactions retried: {count}."), count=count)
    return _with_remaining(text, check.found)


def _chosen_outcome(attempt: ActionAttempt) -> str:
    outcome = attempt.form.get("outcome", "")
    if outcome not in {"committed", "aborted"}:
        raise ActionInputError(_("Choose commit or abort."))
    return outcome


@operator_action(
    Action.RESOLVE_TRANSACTION,
    _chosen_outcome,
    AdminAction(
        "abort_in_doubt",
        _("Resolve in doubt: abort"),
        _("Abort"),
        applies=lambda row: row.outcome is None,
        fields={"outcome": "aborted"},
    ),
    AdminAction(
        "commit_in_doubt",
        _("Resolve in doubt: commit"),
        _("Commit"),
        applies=lambda row: (
            row.outcome is None and (not row.pending or uncertain_pivots.is_awaited(row.gid))
        ),
        fields={"outcome": "committed"},
    ),
    confirm=lambda attempt, _outcome: attempt.name,
)
def resolve(attempt: ActionAttempt, outcome: str) -> ActionMessage:
    """Commit or abort an in-doubt transaction. An earlier decision wins."""
    check = RemainingWorkCheck(attempt.name, get_language())
    result = operations.resolve(attempt.name, outcome=outcome, check=check, **attempt.audit)
    if result.outcome == "committed":
        now = _("The transaction is now committed.")
        already = _("Nothing was changed: the transaction was already committed.")
    else:
        now = _("The transaction is now aborted.")
        already = _("Nothing was changed: the transaction was already aborted.")
    return _with_remaining(now if result.changed else already, check.found)


def _chosen_branch(attempt: ActionAttempt) -> int:
    if not (seq := posted_number(attempt.form, "branch")):
        raise ActionInputError(_("Choose a branch with a pending compensation, confirm or cancel."))
    return seq


@operator_action(
    Action.MARK_DONE_BY_HAND,
    _chosen_branch,
    AdminAction(
        "done_by_hand",
        _("Mark as done by hand"),
        applies=lambda row: row.outcome and not row.ended_at and manual_steps.candidates(row.gid),
    ),
    preview=lambda attempt: manual_steps.candidates(attempt.name),
    confirm=lambda attempt, _seq: attempt.name,
)
def mark_done_by_hand(attempt: ActionAttempt, seq: int) -> ActionMessage:
    """End a compensation, confirm or cancel that cannot succeed."""
    operations.mark_done_by_hand(attempt.name, branch=seq, **attempt.audit)
    text = _("Branch {seq} is marked as done by hand, and will not be retried.")
    return ActionMessage(format_lazy(text, seq=seq))


@operator_action(
    Action.ACKNOWLEDGE_TRANSACTION,
    _gid,
    AdminAction(
        "acknowledge",
        _("Acknowledge a heuristic outcome"),
        _("Acknowledge"),
        applies=lambda row: row.heuristic and row.ended_at,
    ),
)
def acknowledge(attempt: ActionAttempt, gid: str) -> ActionMessage:
    """Record that the operator has dealt with a branch that contradicted the outcome."""
    count = operations.acknowledge(gid, **attempt.audit)
    text = ngettext_lazy(
        "Acknowledged {count} violation.", "Acknowledged {count} violations.", count
    )
    return ActionMessage(format_lazy(text, count=count))
