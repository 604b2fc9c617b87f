"""Views for the counter list, a counter's detail page and its actions."""

from __future__ import annotations

import secrets
from dataclasses import dataclass, replace
from typing import Final

from django.http import Http404, HttpRequest, HttpResponse
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy
from django.views.decorators.http import require_safe

from coordination.base.admin.history_pages import HistoryCursor
from coordination.base.admin.operator_actions import ActionAttempt, confirmation_text
from coordination.counters import actions
from coordination.counters.core.events import counter_key
from coordination.security.audit.actions import Action
from coordination.security.audit.results import ActionResult

from ..database import QueryTimeoutError
from ..event_log.freshness import read_freshness
from ..format import labels
from ..format.guarantee_descriptions import COUNTING
from ..format.links import counter_url
from ..format.timestamps import now_ms
from ..limits import COUNT_MAX
from ..lists.quick_filters import Facets, by_state
from ..lists.views import ListPage
from ..package import reverse_page
from ..verdicts.queries import get_verdict, list_violations
from ..web.actions import ActionPage, disabled_reason, named
from ..web.page import render_page
from ..web.permissions import may, viewer_required
from ..web.recent_actions import recent_result, remember_result
from ..web.timeouts import render_timeout
from . import queries
from .queries import LIST
from .rows import COUNTER_GRAMMAR, CounterDisplayRow, CounterState
from .table import TABLE


@dataclass(frozen=True, slots=True, kw_only=True)
class CounterListItem:
    """A counter's row in the list, with its state and rate at the time of rendering."""

    row: CounterDisplayRow
    state: CounterState
    rate: float

    @classmethod
    def at(cls, row: CounterDisplayRow, now: int) -> CounterListItem:
        """Build the list item for `row` as of `now` (epoch milliseconds)."""
        return cls(row=row, state=row.state_at(now), rate=row.rate_at(now))

    @property
    def derived(self) -> dict[str, object]:
        """The values that `derive()` in `pages/counters.js` computes for a live row."""
        return {
            "url": counter_url(self.row.store, self.row.name),
            "rate": self.rate,
            "bounds": self.row.bounds,
        }


PAGE: Final = ListPage(
    name="counters",
    title=gettext_lazy("Counters"),
    order=gettext_lazy("disputed first, then by name"),
    fast_keys=gettext_lazy("state, whole name or time"),
    grammar=COUNTER_GRAMMAR,
    queries=LIST,
    table=TABLE,
    make_item=CounterListItem.at,
    facets=Facets(
        items=by_state(
            labels.COUNTER_STATES,
            CounterState.COUNTING,
            CounterState.AT_BOUND,
            CounterState.DISPUTED,
            CounterState.UNKNOWN,
            CounterState.STILL,
            CounterState.DELETED,
        ),
        count_max=COUNT_MAX,
    ),
)


counter_list = PAGE.as_view()


@require_safe
@viewer_required
def counter_detail(request: HttpRequest, store: str, name: str = "") -> HttpResponse:
    """Render a counter's page."""
    row = _get_row_or_404(request, store, name)
    freshness = read_freshness()
    changed = recent_result(request, "counter", row.key)
    is_behind = changed is not None and row.version <= changed["version"]
    shown = replace(row, value=changed["value"]) if changed and is_behind else row
    cursor = HistoryCursor.requested(request, "changes")
    try:
        history = queries.history(row.key)
        changes = history.changes if cursor is None else queries.changes(row.key, cursor)
    except QueryTimeoutError:
        return render_timeout(request, title=row.name, current="counters")
    record = get_verdict(COUNTING)
    verdict_state = record.state_at(now_ms())
    return render_page(
        request,
        "counter.html",
        title=row.name,
        current="counters",
        crumbs=[(_("Counters"), reverse_page("counters"))],
        data={
            "key": row.key,
            "row": row.to_json(),
            "changed": changed,
            "verdict": verdict_state,
            **history.to_json(),
        },
        freshness=freshness,
        row=shown,
        updating=shown.value != row.value,
        item=CounterListItem.at(row, freshness.as_of_ms),
        changes=changes,
        cells=history.cells,
        verdict=record,
        verdict_state=verdict_state,
        violations=list_violations(COUNTING, gid=row.key),
        op_id=f"by-hand-{secrets.token_hex(8)}",
        confirm=confirmation_text(shown.value),
        disabled_reasons={
            "adjust": disabled_reason(request, Action.ADJUST_COUNTER),
            "reset": disabled_reason(request, Action.RESET_COUNTER),
            "delete": disabled_reason(request, Action.DELETE_COUNTER),
        },
        may_adjust=may(request.user, Action.ADJUST_COUNTER),
        may_reset=may(request.user, Action.RESET_COUNTER),
        may_delete=may(request.user, Action.DELETE_COUNTER),
        urls={
            action: counter_url(row.store, row.name, route=f"counter-{action}")
            for action in ("adjust", "reset", "delete")
        },
    )


def _get_row_or_404(request: HttpRequest, store: str, name: str) -> CounterDisplayRow:
    name = name or request.GET.get("name", "")
    key = counter_key(store, name)
    row = queries.get_row(key) if key.isprintable() else None
    if row is None or row.name != name:
        message = _("No counter named {name} was found in store {store}.")
        raise Http404(message.format(name=name, store=store))
    return row


def _remember_value(attempt: ActionAttempt, result: ActionResult) -> None:
    row = attempt.record
    remember_result(attempt.request, "counter", row.key, version=row.version, value=result.value)


_ACTIONS: Final = ActionPage(
    named("counter"),
    lambda attempt: counter_url(attempt.store, attempt.name),
    after=_remember_value,
    record=lambda attempt: _get_row_or_404(attempt.request, attempt.store, attempt.name),
)
adjust = _ACTIONS.view(actions.adjust)
reset = _ACTIONS.view(actions.reset)
delete = _ACTIONS.view(actions.delete)
