"""Views for the transaction list, a transaction's detail page and its actions."""

from __future__ import annotations

from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Final

from django.http import Http404, HttpRequest, HttpResponse, JsonResponse
from django.utils.translation import get_language, gettext_lazy, ngettext
from django.utils.translation import gettext as _
from django.views.decorators.http import require_safe

from coordination.base.admin.operator_actions import ActionAttempt, confirmation_text
from coordination.connections.django_db.database import StatementError
from coordination.exceptions import CoordinationError
from coordination.kernel.transaction_ids import is_gid
from coordination.security.audit.actions import Action
from coordination.security.encryption import HIDDEN
from coordination.transactions import actions
from coordination.transactions.core.block_wording import in_block_terms
from coordination.transactions.core.types import (
    BLOCK_PARTICIPANT,
    BranchSnapshot,
    Mode,
    Outcome,
    Vote,
)
from coordination.transactions.diagnostics import remaining_work, stuck_transactions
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
from .queries import LIST, diagnose, get_row, get_rows, is_unfinished_commit, unrecorded
from .rows import (
    TRANSACTION_GRAMMAR,
    TRANSACTION_STATES,
    TransactionDisplayRow,
    TransactionDisplayState,
)
from .summaries import no_voter
from .table import TABLE

_AnyTransaction = TransactionDisplayRow | TransactionProgress


@require_safe
@viewer_required
def transaction_detail(request: HttpRequest, gid: str) -> HttpResponse:
    """Render a transaction's page."""
    row, events = get_row(gid), event_queries.transaction_events(gid)
    if row is None or is_unfinished_commit(gid):
        return _unrecorded_page(request, gid)
    freshness = read_freshness()
    now, progress = freshness.as_of_ms, _progress(row)
    outcome = row.outcome or (progress.outcome if progress else None)
    has_ended = row.ended_ms is not None or (progress is not None and progress.ended)
    failures = recent_failures("transaction", gid)
    errors = _hidden_errors(row, failures)
    violations = list_violations(ATOMICITY, gid=gid)
    return render_page(
        request,
        "transaction.html",
        title=row.name,
        current="transactions",
        crumbs=[(_("Transactions"), reverse_page("transactions"))],
        data={
            "gid": gid,
            "row": row.to_detail_json(),
            "events": [event.to_json() for event in events],
            "outcome": outcome,
            "errors": [[each.error or each.reason, text] for each, text in errors.items()],
            "is_violated": bool(violations),
            "payload_chars": PAYLOAD_CHARS,
        },
        freshness=freshness,
        row=row,
        outcome=outcome,
        state=row.state_at(now),
        age_ms=row.age_ms(now),
        applied=sum(branch.actual is not None for branch in row.branches),
        violations=violations,
        failures=failures,
        is_polled=False,
        explanation=_explanation(row, errors),
        **_action_context(request, row, is_decided=bool(outcome), has_ended=has_ended),
    )


def _action_context(
    request: HttpRequest, row: _AnyTransaction, *, is_decided: bool, has_ended: bool
) -> dict[str, Any]:
    """Return what the buttons and dialogs of a transaction's page need."""
    finished = _("The transaction has already finished") if has_ended else ""
    decided = _("The transaction is already decided") if is_decided else ""
    is_block = row.is_plain_block if isinstance(row, TransactionProgress) else row.is_block
    return {
        "block_label": row.name if is_block else "",
        "manual_steps": _manual_steps(row.gid) if is_decided and not has_ended else [],
        "disabled_reasons": {
            "by_hand": disabled_reason(request, Action.MARK_DONE_BY_HAND),
            "act": disabled_reason(request, Action.ACKNOWLEDGE_TRANSACTION),
            "retry": disabled_reason(request, Action.RETRY_TRANSACTION, finished),
            "resolve": disabled_reason(request, Action.RESOLVE_TRANSACTION, decided),
        },
        "commit_disabled_reason": _commit_disabled_reason(row),
        "awaits_own_commit": _awaits_own_commit(row),
    }


def _unrecorded_page(request: HttpRequest, gid: str) -> HttpResponse:
    """Render a transaction from its live state, which needs no observer."""
    render = partial(
        render_page,
        request,
        current="transactions",
        crumbs=[(_("Transactions"), reverse_page("transactions"))],
        data={"gid": gid},
        is_polled=True,
    )
    found = diagnose(gid)
    if found is None:
        if not is_gid(gid) or not (remaining := remaining_work.of_unknown(gid)).locked:
            raise Http404(_("No transaction {gid} was found.").format(gid=gid))
        return render(
            "unreadable_transaction.html",
            title=confirmation_text(gid),
            script="concord/js/pages/commit.js",
            gid=gid,
            remaining=remaining,
        )
    commit, explanation = found
    return render(
        "commit.html",
        title=commit.name,
        commit=commit,
        row={"gid": gid, "ended_ms": commit.ended, "branches": ()},
        age_ms=commit.age_ms,
        state=_state_of(commit, is_stuck=explanation.stuck),
        applied=sum(branch.ended for branch in commit.branches),
        explanation=explanation if explanation.next else None,
        **_action_context(request, commit, is_decided=bool(commit.outcome), has_ended=commit.ended),
    )


def _state_of(commit: TransactionProgress, *, is_stuck: bool = False) -> TransactionDisplayState:
    if commit.outcome is None:
        has_prepared = any(b.vote is Vote.YES and b.mode is not Mode.SAGA for b in commit.branches)
        if has_prepared or commit.is_plain_block:
            return TransactionDisplayState.IN_DOUBT
        return TransactionDisplayState.VOTING
    if commit.heuristic or (commit.ended and is_stuck):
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
    rows: tuple[EventRow, ...] = event_queries.transaction_events(gid, is_complete=True)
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
    except CoordinationError, StatementError:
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
    except CoordinationError, StatementError:
        return None
    texts = {f"{each.label}: {each.error}": f"{each.label}: {errors[each]}" for each in errors}
    blocks = tuple(texts.get(block, block) for block in explanation.blocks)
    return replace(explanation, blocks=blocks) if explanation.next else None


def _manual_steps(gid: str) -> list[BranchSnapshot]:
    try:
        return manual_steps.candidates(gid)
    except CoordinationError, StatementError:
        return []


def _transaction_url(gid: str) -> str:
    return reverse_page("transaction", gid)


def _no_voter(row: _AnyTransaction) -> str:
    if isinstance(row, TransactionDisplayRow) and (voter := no_voter(row.branches)):
        return voter.participant  # only a record tells a refusal from a skipped branch
    return next((branch.participant for branch in row.branches if branch.vote == Vote.NO), "")


def _missing_forms(row: _AnyTransaction) -> list[str]:
    return [b.form for b in row.branches if b.vote is None and b.form != "forward"]


def _awaits_own_commit(row: _AnyTransaction) -> bool:
    """Return whether the only missing vote is that of a branch which commits before it votes."""
    return _missing_forms(row) in (["pivot"], ["one_phase"]) and not _no_voter(row)


def _awaits_external_pivot(row: _AnyTransaction) -> bool:
    try:
        return _awaits_own_commit(row) and uncertain_pivots.is_awaited(row.gid)
    except CoordinationError, StatementError:
        return False


def _commit_disabled_reason(row: _AnyTransaction) -> str:
    missing = 0 if _awaits_external_pivot(row) else len(_missing_forms(row))
    voter = _no_voter(row)
    if voter.startswith(BLOCK_PARTICIPANT):
        return _("{branch} could not commit.").format(branch=in_block_terms(voter))
    if voter:
        return _("Unavailable: {branch} voted no.").format(branch=voter)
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
    age_ms: int | None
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

    @property
    def derived(self) -> dict[str, object]:
        """The values that `derive()` in `pages/transactions.js` computes for a live row."""
        return {
            "url": reverse_page("transaction", self.row.gid),
            "begun_ms": self.row.begun_ms,
            "age_ms": self.age_ms,
            "is_stuck": self.stuck,
            "is_heuristic": self.state is TransactionDisplayState.HEURISTIC,
        }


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


def _list_context(request: HttpRequest) -> dict[str, Any]:
    return {
        "retry_disabled_reason": disabled_reason(request, Action.RETRY_TRANSACTION),
        # The template calls this, so that exports and suggestions do not pay for it.
        "unrecorded": lambda: [(progress, _state_of(progress)) for progress in unrecorded()],
    }


transaction_list = PAGE.as_view(_list_context)
