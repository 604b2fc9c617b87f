"""Views for the transaction list, a transaction's detail page and its actions."""

from __future__ import annotations

from dataclasses import dataclass, replace
from functools import partial
from typing import Final

from django.http import Http404, HttpRequest, HttpResponse, JsonResponse
from django.utils.translation import get_language, gettext_lazy, ngettext
from django.utils.translation import gettext as _
from django.views.decorators.http import require_safe

from coordination.admin_base.operator_actions import ActionAttempt, confirmation_text
from coordination.audit.actions import Action
from coordination.connections.django_db.database import StatementError
from coordination.exceptions import CoordinationError
from coordination.security.encryption import HIDDEN
from coordination.transactions import actions
from coordination.transactions.core.types import BranchSnapshot, Outcome
from coordination.transactions.diagnostics import stuck_transactions
from coordination.transactions.diagnostics.explanation import Explanation, TransactionProgress
from coordination.transactions.recovery import manual_steps, uncertain_pivots

from ..event_log import queries as event_queries
from ..event_log.failures import FailureRow, recent_failures
from ..event_log.freshness import read_freshness
from ..event_log.rows import EventRow
from ..format import labels
from ..format.guarantee_descriptions import ATOMICITY
from ..limits import COUNT_MAX, PAYLOAD_CHARS
from ..lists.bulk_actions import RowAction, render_results, run_each
from ..lists.quick_filters import Facets, by_state
from ..lists.selection import SelectionError, posted_ids
from ..lists.views import ListPage
from ..package import reverse_page
from ..verdicts.queries import list_violations
from ..web.actions import (
    ActionPage,
    action_view,
    disabled_reason,
    named,
    refuse,
    run_action,
    selected,
)
from ..web.page import render_page
from ..web.permissions import viewer_required
from .branch_rows import TransactionBranchRow
from .queries import LIST, diagnose_block, get_row, get_rows
from .rows import (
    TRANSACTION_GRAMMAR,
    TRANSACTION_STATES,
    TransactionDisplayRow,
    TransactionDisplayState,
)
from .summaries import no_voter
from .table import TABLE


@require_safe
@viewer_required
def transaction_detail(request: HttpRequest, gid: str) -> HttpResponse:
    """Render a transaction's page."""
    row, events = get_row(gid), event_queries.transaction_events(gid)
    if row is None:
        return _unrecorded_commit(request, gid)
    freshness = read_freshness()
    now, progress = freshness.as_of_ms, _progress(row)
    outcome = row.outcome or (progress.outcome if progress else None)
    has_ended = row.ended_ms is not None or (progress is not None and progress.ended)
    failures = recent_failures("transaction", gid)
    errors = _hidden_errors(row, failures)
    return render_page(
        request,
        "transaction.html",
        title=confirmation_text(gid),
        current="transactions",
        crumbs=[(_("Transactions"), reverse_page("transactions"))],
        data={
            "gid": gid,
            "row": row.to_detail_json(),
            "events": [event.to_json() for event in events],
            "outcome": outcome,
            "errors": [[each.error or each.reason, text] for each, text in errors.items()],
            "payload_chars": PAYLOAD_CHARS,
        },
        freshness=freshness,
        row=row,
        outcome=outcome,
        state=row.state_at(now),
        age_ms=row.age_ms(now),
        applied=sum(branch.actual is not None for branch in row.branches),
        violations=list_violations(ATOMICITY, gid=gid),
        failures=failures,
        explanation=_explanation(row, errors),
        manual_steps=_manual_steps(gid) if outcome and not has_ended else [],
        disabled_reasons={
            "by_hand": disabled_reason(request, Action.MARK_DONE_BY_HAND),
            "act": disabled_reason(request, Action.ACKNOWLEDGE_TRANSACTION),
            "retry": disabled_reason(
                request,
                Action.RETRY_TRANSACTION,
                _("The transaction has already finished") if has_ended else "",
            ),
            "resolve": disabled_reason(
                request,
                Action.RESOLVE_TRANSACTION,
                _("The transaction is already decided") if outcome else "",
            ),
        },
        commit_disabled_reason=_commit_disabled_reason(row),
        awaits_own_commit=_awaits_own_commit(row),
    )


def _unrecorded_commit(request: HttpRequest, gid: str) -> HttpResponse:
    """Render a block's commit from its live state. The observer records only ended ones."""
    found = diagnose_block(gid)
    if found is None:
        raise Http404(_("No transaction {gid} was found.").format(gid=gid))
    commit, explanation = found
    finished = _("The transaction has already finished") if commit.ended else ""
    return render_page(
        request,
        "commit.html",
        title=confirmation_text(gid),
        current="transactions",
        crumbs=[(_("Transactions"), reverse_page("transactions"))],
        data={},
        commit=commit,
        row={"gid": gid, "ended_ms": None},
        state=_state_of(commit, explanation),
        databases=[branch.using for branch in commit.branches],
        applied=sum(branch.ended for branch in commit.branches),
        explanation=explanation if explanation.next else None,
        manual_steps=[],
        disabled_reasons={
            "act": disabled_reason(request, Action.RETRY_ALL_TRANSACTIONS, finished),
            "retry": disabled_reason(request, Action.RETRY_TRANSACTION, finished),
        },
    )


def _state_of(commit: TransactionProgress, explanation: Explanation) -> TransactionDisplayState:
    if commit.outcome is None:
        return TransactionDisplayState.IN_DOUBT
    if commit.heuristic or (commit.ended and explanation.stuck):
        return TransactionDisplayState.HEURISTIC
    if commit.ended:
        return TransactionDisplayState(commit.outcome.value)
    if commit.outcome is Outcome.COMMITTED:
        return TransactionDisplayState.APPLYING
    return TransactionDisplayState.UNDOING


@require_safe
@viewer_required
def download_events(request: HttpRequest, gid: str) -> HttpResponse:
    """Return a transaction's events as a JSON download."""
    rows: tuple[EventRow, ...] = event_queries.transaction_events(gid)
    if not rows:
        raise Http404(_("No transaction {gid} was found.").format(gid=gid))
    response = JsonResponse({"gid": gid, "events": [event.to_json() for event in rows]})
    response["Content-Disposition"] = f'attachment; filename="{gid}.json"'
    return response


_ACTIONS: Final = ActionPage(
    named("transaction", "gid"), lambda attempt: _transaction_url(attempt.name)
)
retry = _ACTIONS.view(actions.retry)
resolve = _ACTIONS.view(actions.resolve)
mark_done_by_hand = _ACTIONS.view(actions.mark_done_by_hand)
acknowledge = _ACTIONS.view(actions.acknowledge)


@action_view(actions.retry_all.audited_as, lambda request, gid: ("transaction", ""))
def retry_all(request: HttpRequest, attempt: ActionAttempt, gid: str) -> HttpResponse:
    """Resend the pending requests of all transactions, then redirect to the page of `gid`."""
    return run_action(actions.retry_all, attempt, _transaction_url(gid))


@action_view(actions.retry.audited_as, selected("transaction"))
def retry_selected(request: HttpRequest, attempt: ActionAttempt) -> HttpResponse:
    """Resend the pending requests of the selected transactions, and show the result of each."""
    try:
        gids = posted_ids(request)
    except SelectionError as error:
        return refuse(attempt, reverse_page("transactions"), error)
    known = get_rows(gids)
    rows = [
        RowAction(
            name=gid,
            url=_transaction_url(gid) if gid in known else "",
            run=partial(actions.retry.run, replace(attempt, name=gid)),
        )
        for gid in gids
    ]
    title = _("Retry of the selected transactions")
    return render_results(request, run_each(rows), title=title, origin=(PAGE.title, PAGE.name))


def _progress(row: TransactionDisplayRow) -> TransactionProgress | None:
    """Read an unfinished transaction's progress directly from the coordinator's tables.

    Those tables are more current than the observer's record in `row`. Return None if the
    transaction has finished, is no longer in those tables, or the query fails.
    """
    if row.ended_ms is not None:
        return None
    try:
        return next(iter(stuck_transactions.read([row.gid])), None)
    except (CoordinationError, StatementError):
        return None


def _hidden_errors(
    row: TransactionDisplayRow, failures: list[FailureRow]
) -> dict[TransactionBranchRow, str]:
    """Return the latest error of each branch whose row lacks its text, because of encryption."""
    latest = {each.part: each.error for each in reversed(failures)}
    return {
        branch: latest[str(branch.seq)]
        for branch in row.branches
        if str(branch.seq) in latest and HIDDEN in (branch.error or branch.reason)
    }


def _explanation(
    row: TransactionDisplayRow, errors: dict[TransactionBranchRow, str]
) -> Explanation | None:
    """Explain what the transaction is waiting for.

    Return None if the transaction has no next step or the query fails.
    """
    if row.ended_ms and not row.heuristic:
        return None
    try:
        explanation = stuck_transactions.explain_transaction(row.gid, language=get_language())
    except (CoordinationError, StatementError):
        return None
    texts = {f"{each.label}: {each.error}": f"{each.label}: {errors[each]}" for each in errors}
    blocks = tuple(texts.get(block, block) for block in explanation.blocks)
    return replace(explanation, blocks=blocks) if explanation.next else None


def _manual_steps(gid: str) -> list[BranchSnapshot]:
    try:
        return manual_steps.candidates(gid)
    except (CoordinationError, StatementError):
        return []


def _transaction_url(gid: str) -> str:
    return reverse_page("transaction", gid)


def _missing_forms(row: TransactionDisplayRow) -> list[str]:
    return [b.form for b in row.branches if b.vote is None and b.form != "forward"]


def _awaits_own_commit(row: TransactionDisplayRow) -> bool:
    """Return whether the only missing vote is that of a branch which commits before it votes."""
    return _missing_forms(row) in (["pivot"], ["one_phase"]) and not no_voter(row.branches)


def _awaits_external_pivot(row: TransactionDisplayRow) -> bool:
    try:
        return _awaits_own_commit(row) and uncertain_pivots.is_awaited(row.gid)
    except (CoordinationError, StatementError):
        return False


def _commit_disabled_reason(row: TransactionDisplayRow) -> str:
    missing = 0 if _awaits_external_pivot(row) else len(_missing_forms(row))
    if voter := no_voter(row.branches):
        return _("Unavailable: {branch} voted no.").format(branch=voter.participant)
    if missing:
        return ngettext(
            "Unavailable: {count} of {total} votes is missing.",
            "Unavailable: {count} of {total} votes are missing.",
            missing,
        ).format(count=missing, total=len(row.branches))
    return ""


@dataclass(frozen=True, slots=True, kw_only=True)
class TransactionListItem:
    """A transaction's row in the list, with its state and age at the time of rendering."""

    row: TransactionDisplayRow
    state: TransactionDisplayState
    age_ms: int
    stuck: bool

    @classmethod
    def at(cls, row: TransactionDisplayRow, now: int) -> TransactionListItem:
        """Build the list item for `row` as of `now` (epoch milliseconds)."""
        return cls(
            row=row, state=row.state_at(now), age_ms=row.age_ms(now), stuck=row.is_stuck_at(now)
        )

    @property
    def doubt(self) -> bool:
        """Whether the transaction is in doubt. Its progress icon then shows amber."""
        return self.state is TransactionDisplayState.IN_DOUBT


PAGE: Final = ListPage(
    name="transactions",
    title=gettext_lazy("Transactions"),
    order=gettext_lazy("unfinished first, then newest"),
    fast_keys=gettext_lazy("state or time"),
    grammar=TRANSACTION_GRAMMAR,
    queries=LIST,
    table=TABLE,
    make_item=TransactionListItem.at,
    facets=Facets(
        items=by_state(labels.TRANSACTION_STATES, *TRANSACTION_STATES),
        count_max=COUNT_MAX,
    ),
)


transaction_list = PAGE.as_view(
    lambda request: {"retry_disabled_reason": disabled_reason(request, Action.RETRY_TRANSACTION)}
)
