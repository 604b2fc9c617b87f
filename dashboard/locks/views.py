"""Views for the lock list, a lock's detail page and its actions."""

from __future__ import annotations

import json
import re
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Final

from django.http import Http404, HttpRequest, HttpResponse
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy
from django.views.decorators.http import require_safe

from coordination.base.admin.history_pages import HistoryCursor
from coordination.base.admin.operator_actions import ActionAttempt, ActionInputError
from coordination.locks import actions
from coordination.locks.operations import GRACE_S
from coordination.security.audit.actions import Action, EntryStatus
from coordination.security.audit.results import ActionResult

from ..event_log.failures import recent_failures
from ..event_log.freshness import read_freshness
from ..format import labels
from ..format.guarantee_descriptions import EXCLUSION
from ..format.links import lock_key_url, lock_url
from ..format.timestamps import now_ms
from ..limits import COUNT_MAX, GRANT_ROWS, WAITER_ROWS
from ..lists.bulk_actions import RowAction, render_results, run_each
from ..lists.filters import FilterTerm
from ..lists.quick_filters import Facet, Facets, by_state
from ..lists.selection import SelectionError, posted_ids
from ..lists.views import ListPage
from ..package import reverse_page
from ..verdicts.queries import get_verdict, list_violations
from ..web.actions import (
    ActionPage,
    action_view,
    check_form,
    disabled_reason,
    named,
    refuse,
    selected,
)
from ..web.page import render_page
from ..web.permissions import may, viewer_required
from ..web.recent_actions import recent_result, remember_result
from . import queries
from .queries import LIST, WITH_WAITERS
from .rows import LOCK_GRAMMAR, LockDisplayRow, LockState
from .table import TABLE

_KEY = re.compile(r"([^\s/]+) ([a-z]+) (.+)")


@dataclass(frozen=True, slots=True, kw_only=True)
class LockListItem:
    """A lock's row in the list, with its state and remaining lease at the time of rendering."""

    row: LockDisplayRow
    state: LockState
    held_ms: int | None
    left_ms: int
    share: int
    """The remaining share of the lease, in percent."""

    @classmethod
    def at(cls, row: LockDisplayRow, now: int) -> LockListItem:
        """Build the list item for `row` as of `now` (epoch milliseconds)."""
        left_ms = max(0, (row.until_ms or now) - now)
        lease_ms = row.lease_ms or left_ms
        share = min(100, round(100 * left_ms / lease_ms)) if lease_ms else 0
        return cls(
            row=row, state=row.state_at(now), left_ms=left_ms, share=share, held_ms=row.held_ms(now)
        )

    @property
    def derived(self) -> dict[str, object]:
        """The values that `derive()` in `pages/locks.js` computes for a live row."""
        return {
            "url": lock_key_url(self.row.key),
            "held_ms": self.held_ms,
            "token_list": ",".join(self.row.tokens),
        }


_WITH_WAITERS_FACET: Final = Facet(
    key=WITH_WAITERS,
    label=gettext_lazy("With waiters"),
    icon="glass",
    term=FilterTerm(key="queue", values=(">0",)),
    overlapping=True,
)

PAGE: Final = ListPage(
    name="locks",
    title=gettext_lazy("Locks"),
    order=gettext_lazy("in use first, then most recently used"),
    fast_keys=gettext_lazy("state, whole name or time"),
    grammar=LOCK_GRAMMAR,
    queries=LIST,
    table=TABLE,
    make_item=LockListItem.at,
    facets=Facets(
        items=[
            *by_state(labels.LOCK_STATES, LockState.HELD),
            _WITH_WAITERS_FACET,
            *by_state(
                labels.LOCK_STATES,
                LockState.ENDING,
                LockState.RAN_OUT,
                LockState.DISPUTED,
                LockState.UNKNOWN,
                LockState.FREE,
            ),
        ],
        count_max=COUNT_MAX,
    ),
)


def _list_context(request: HttpRequest) -> dict[str, Any]:
    return {
        "ask_disabled_reason": disabled_reason(request, Action.REVOKE_LOCK),
        "grace_s": GRACE_S,
    }


lock_list = PAGE.as_view(_list_context)


@require_safe
@viewer_required
def lock_detail(request: HttpRequest, store: str, kind: str, name: str = "") -> HttpResponse:
    """Render a lock's page."""
    name = name or request.GET.get("name", "")
    key = f"{store} {kind} {name}"
    row = queries.get_row(key) if key.isprintable() else None
    if row is None:
        message = _("No {kind} named {name} was found in store {store}.")
        raise Http404(message.format(kind=kind, name=name, store=store))
    freshness = read_freshness()
    now, history, verdict = freshness.as_of_ms, queries.history(key), get_verdict(EXCLUSION)
    verdict_state = verdict.state_at(now_ms())
    released = recent_result(request, "lock", key) or {"tokens": [], "at": None}
    holders = tuple(each for each in row.holders if str(each.token) not in released["tokens"])
    shown = replace(row, holders=holders, holding=len(holders))
    grant_page, refusal_page = history.grants, history.refusals
    if cursor := HistoryCursor.requested(request, "grants"):
        grant_page = queries.grants(key, cursor)
    if cursor := HistoryCursor.requested(request, "refusals"):
        refusal_page = queries.refusals(key, cursor)
    grants = [
        replace(grant, ended_ms=released["at"], ended="forced")
        if str(grant.token) in released["tokens"] and not grant.ended
        else grant
        for grant in grant_page.rows
    ]
    return render_page(
        request,
        "lock.html",
        title=name,
        current="locks",
        crumbs=[(_("Locks"), reverse_page("locks"))],
        data={
            "key": key,
            "row": row.to_detail_json(),
            **history.to_json(),
            "released": released,
            "verdict": verdict_state,
            "queue_rows": WAITER_ROWS,
            "grant_rows": GRANT_ROWS,
        },
        freshness=freshness,
        row=shown,
        item=LockListItem.at(row, now),
        updating=holders != row.holders,
        mode=row.first.mode_label if row.first else _("not in use"),
        queue=[(each, now - (each.since_ms or now)) for each in row.waiters[:WAITER_ROWS]],
        past=[(grant, grant.status_at(now), grant.held_ms(now)) for grant in grants],
        omitted=sum(grant.omitted for grant in grants),
        failures=recent_failures("lock", key),
        older_grants=grant_page.older,
        refusals=refusal_page.rows,
        older_refusals=refusal_page.older,
        verdict=verdict,
        verdict_state=verdict_state,
        violations=list_violations(EXCLUSION, gid=key),
        tokens=",".join(shown.tokens),
        **_actions_context(request, shown),
    )


def _page_url(attempt: ActionAttempt) -> str:
    return lock_url(attempt.store, attempt.details["kind"], attempt.name)


def _remember_release(attempt: ActionAttempt, result: ActionResult) -> None:
    if result.value:
        key = f"{attempt.store} {attempt.details['kind']} {attempt.name}"
        remember_result(attempt.request, "lock", key, tokens=result.value)


_ACTIONS: Final = ActionPage(named("lock"), _page_url, after=_remember_release)
request_release = _ACTIONS.view(actions.request_release)
force_release = _ACTIONS.view(actions.force_release)


@action_view(actions.request_release.audited_as, selected("lock"))
def request_release_of_selected(request: HttpRequest, attempt: ActionAttempt) -> HttpResponse:
    """Ask the holders of the selected locks to release them, and show the result for each lock.

    Only the holders that the operator saw on the list page are asked.
    """
    try:
        locks = _selected_locks(attempt)
        check_form(actions.request_release, locks[0])
    except (SelectionError, ActionInputError) as error:
        return refuse(attempt, reverse_page("locks"), error)

    def run(lock: ActionAttempt) -> ActionResult:
        if actions.request_release.expected(lock).tokens:
            return actions.request_release.run(lock)
        text = _("The list showed no holder, so no request was sent.")
        return ActionResult(status=EntryStatus.NOTHING_TO_DO, text=text)

    rows = [
        RowAction(name=each.name, url=_page_url(each), run=partial(run, each)) for each in locks
    ]
    title = _("Release requests for the selected locks")
    return render_results(request, run_each(rows), title=title, origin=(PAGE.title, PAGE.name))


def _selected_locks(attempt: ActionAttempt) -> list[ActionAttempt]:
    """Return an attempt for each selected lock, with the fencing tokens that the operator saw.

    The POST field `holders` is a JSON object that maps each lock's key to its holders' tokens,
    separated by commas.

    Raises:
        SelectionError: The selection is empty, too large or malformed.
    """
    keys = posted_ids(attempt.request)
    try:
        holders = json.loads(attempt.form.get("holders", ""))
    except ValueError, RecursionError:
        holders = None
    locks = []
    for key in keys:
        match = _KEY.fullmatch(key)
        tokens = holders.get(key) if isinstance(holders, dict) else None
        if match is None or not isinstance(tokens, str):
            raise SelectionError(
                gettext_lazy(
                    "The form did not include the displayed holders. Reload the page and try again."
                )
            )
        store, kind, name = match.groups()
        details = {"store": store, "kind": kind}
        locks.append(replace(attempt, name=name, details=details, form={"tokens": tokens}))
    return locks


def _actions_context(request: HttpRequest, row: LockDisplayRow) -> dict[str, Any]:
    """Return the template context of a lock's action buttons.

    It has each action's URL and, if its button is disabled, the reason.
    """
    not_held = "" if row.holders else _("The lock is not held")
    return {
        "disabled_reasons": {
            "ask": disabled_reason(request, Action.REVOKE_LOCK, not_held),
            "force": disabled_reason(request, Action.FORCE_RELEASE_LOCK, not_held),
        },
        "may_ask": may(request.user, Action.REVOKE_LOCK),
        "may_force": may(request.user, Action.FORCE_RELEASE_LOCK),
        "urls": {
            action: lock_url(row.store, row.kind, row.name, route=f"lock-{action}")
            for action in ("ask", "force")
        },
        "grace_s": GRACE_S,
    }
