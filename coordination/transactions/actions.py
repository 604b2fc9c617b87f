"""The actions on transactions that the admin and the dashboard offer."""

from dataclasses import replace
from operator import attrgetter

from django.contrib import messages
from django.utils.text import format_lazy
from django.utils.translation import get_language, ngettext_lazy
from django.utils.translation import gettext_lazy as _

from coordination.admin_base.operator_actions import (
    ActionAttempt,
    ActionInputError,
    ActionResult,
    AdminAction,
    operator_action,
    posted_number,
)
from coordination.audit.actions import Action
from coordination.transactions import operations
from coordination.transactions.diagnostics import remaining_work
from coordination.transactions.diagnostics.remaining_work import RemainingWork
from coordination.transactions.recovery import manual_steps, uncertain_pivots
from coordination.translatable import join_sentences

_gid = attrgetter("name")


def _remaining(gid: str) -> RemainingWork:
    return remaining_work.of_transaction(gid, language=get_language())


def _with_remaining(result: ActionResult, remaining: RemainingWork) -> ActionResult:
    """Add what is left to do. An action that leaves rows locked has failed."""
    if not remaining.text:
        return result
    level = max(result.level, messages.ERROR if remaining.locked else messages.WARNING)
    return replace(result, text=join_sentences(result.text, remaining.text), level=level)


@operator_action(
    Action.RETRY_TRANSACTION,
    _gid,
    AdminAction("retry_now", _("Retry now"), applies=lambda row: row.ended_at is None),
    needs_reason=False,
)
def retry(attempt: ActionAttempt, gid: str) -> ActionResult:
    """Finish a transaction now, or say what it waits for. This action is idempotent."""
    reason = attempt.reason if attempt.in_admin else "retried from the dashboard"
    was_unfinished = operations.retry_now([gid], actor=attempt.actor, reason=reason)
    remaining = _remaining(gid)
    if remaining.locked:
        return _with_remaining(ActionResult(_("The retry could not free the rows.")), remaining)
    if was_unfinished and remaining.text:
        return _with_remaining(ActionResult(_("Retried the pending requests.")), remaining)
    if was_unfinished:
        return ActionResult(_("The transaction has finished, and its rows are free."))
    text = _("The transaction has already finished, so there is nothing to retry.")
    return ActionResult(text, changed=False)


@operator_action(Action.RETRY_ALL_TRANSACTIONS, _gid, needs_reason=False)
def retry_all(attempt: ActionAttempt, _gid: str) -> ActionResult:
    """Retry all unfinished transactions."""
    count = operations.retry_all_now(actor=attempt.actor, reason="retried all from the dashboard")
    remaining = remaining_work.of_all()
    if not count and not remaining.locked:
        return ActionResult(_("No transaction has pending requests."))
    text = format_lazy(_("Transactions retried: {count}."), count=count)
    return _with_remaining(ActionResult(text), remaining)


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
def resolve(attempt: ActionAttempt, outcome: str) -> ActionResult:
    """Commit or abort an in-doubt transaction. An earlier decision wins."""
    result = operations.resolve(attempt.name, outcome=outcome, **attempt.audit)
    if result.outcome == "committed":
        now = _("The transaction is now committed.")
        already = _("Nothing was changed: the transaction was already committed.")
    else:
        now = _("The transaction is now aborted.")
        already = _("Nothing was changed: the transaction was already aborted.")
    level = messages.SUCCESS if result.outcome == outcome else messages.ERROR
    decision = ActionResult(now if result.changed else already, level=level)
    return _with_remaining(decision, _remaining(attempt.name))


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
def mark_done_by_hand(attempt: ActionAttempt, seq: int) -> ActionResult:
    """End a compensation, confirm or cancel that cannot succeed."""
    operations.mark_done_by_hand(attempt.name, branch=seq, **attempt.audit)
    text = _("Branch {seq} is marked as done by hand, and will not be retried.")
    return ActionResult(format_lazy(text, seq=seq))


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
def acknowledge(attempt: ActionAttempt, gid: str) -> ActionResult:
    """Record that the operator has dealt with a branch that contradicted the outcome."""
    count = operations.acknowledge(gid, **attempt.audit)
    text = ngettext_lazy(
        "Acknowledged {count} violation.", "Acknowledged {count} violations.", count
    )
    return ActionResult(format_lazy(text, count=count))
