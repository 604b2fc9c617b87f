"""Views for the queue list and a queue's detail page."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Final

from django.http import Http404, HttpRequest, HttpResponse
from django.utils.translation import gettext
from django.utils.translation import gettext_lazy as _
from django.views.decorators.http import require_safe

from coordination.django_tasks.message_tasks import find_tasks
from coordination.queues.declared_consumers import declared_consumers
from coordination.queues.operations import QueueRef
from coordination.security.audit.actions import Action

from ..database import QueryTimeoutError
from ..event_log.freshness import read_freshness
from ..format import labels
from ..format.guarantee_descriptions import BALANCE
from ..format.links import queue_url
from ..format.timestamps import now_ms
from ..lists.quick_filters import Facets, by_state
from ..lists.views import ListPage
from ..package import reverse_page
from ..verdicts.queries import get_verdict, list_violations
from ..web.actions import (
    disabled_reason,
)
from ..web.page import render_page
from ..web.permissions import may, viewer_required
from ..web.timeouts import render_timeout
from . import detail_queries
from .action_views import button_data, pop_outcomes
from .dead_letter_views import error_groups, no_groups
from .list_queries import LIST, TABLE
from .rows import (
    BUCKET_MS,
    INCOMING_TOTALS,
    OUTGOING_TOTALS,
    QUEUE_GRAMMAR,
    QueueDisplayRow,
    QueueState,
)

ACTIONS: Final = ("pause", "resume", "errors", "go-on", "stop")
_INLINE_GROUPS_MAX: Final = 2_000
# The label of each total in the table that compares incoming and outgoing messages.
_TOTAL_LABELS: Final = {
    "published": _("Published"),
    "moved_in": _("Moved in"),
    "redriven": _("Redriven"),
    "acked": _("Acked"),
    "died": _("Dead-lettered"),
    "expired": _("Expired"),
    "purged": _("Purged"),
    "moved_out": _("Moved out"),
}


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueListItem:
    """A queue's row in the list, with its state and rates at the time of rendering."""

    row: QueueDisplayRow
    state: QueueState
    oldest_ms: int | None
    """The age of the oldest ready message."""
    incoming: float | None
    acked: float | None
    """Messages acked per second in the last ten-second interval, or None if unknown."""

    @classmethod
    def at(cls, row: QueueDisplayRow, now: int) -> QueueListItem:
        """Build the list item for `row` as of `now` (epoch milliseconds)."""
        age = None if row.oldest_ms is None else max(0, now - row.oldest_ms)
        return cls(
            row=row,
            state=row.state_at(now),
            oldest_ms=age,
            incoming=_rate(row.incoming),
            acked=_rate(row.acked),
        )

    @property
    def derived(self) -> dict[str, object]:
        """The values that `derive()` in `pages/queues.js` computes for a live row."""
        return {
            "url": queue_url(self.row.store, self.row.name),
            "oldest_age_ms": self.oldest_ms,
            "in_rate": self.incoming,
            "out_rate": self.acked,
        }


def _rate(counts: tuple[int | None, ...]) -> float | None:
    last = counts[-1] if counts else None
    return None if last is None else last * 1000 / BUCKET_MS


PAGE: Final[ListPage[Any, Any]] = ListPage(
    name="queues",
    title=_("Queues"),
    order=_("needing attention first, then by name"),
    fast_keys=_("state, name or store"),
    grammar=QUEUE_GRAMMAR,
    queries=LIST,
    table=TABLE,
    make_item=QueueListItem.at,
    facets=Facets(
        items=by_state(
            labels.QUEUE_STATES,
            QueueState.FLOWING,
            QueueState.BACKING_UP,
            QueueState.FAILING,
            QueueState.PAUSED,
            QueueState.DEAD,
            QueueState.IDLE,
            QueueState.LETTERS,
            QueueState.DISPUTED,
            QueueState.UNKNOWN,
        )
    ),
)


queue_list: Final = PAGE.as_view()


@require_safe
@viewer_required
def queue_detail(request: HttpRequest, store: str, name: str = "") -> HttpResponse:
    """Render a queue's page."""
    name = name or request.GET.get("name", "")
    key = f"{store} {name}"
    now = now_ms()
    try:
        detail = detail_queries.queue_detail(key, now) if key.isprintable() else None
    except QueryTimeoutError:
        return render_timeout(request, title=name, current="queues")
    if detail is None:
        text = gettext("No queue named {name} was found in store {store}.")
        raise Http404(text.format(name=name, store=store))
    row, ref = detail.row, QueueRef(store=store, name=name)
    buttons = button_data(request, ref)
    groups = _error_groups(ref, detail, now, can_peek=not buttons["able"]["export"])
    outcomes, removed = pop_outcomes(request, queue_url(store, name))
    tasks = find_tasks(store, [outcome["id"] for outcome in outcomes])
    return render_page(
        request,
        "queue.html",
        title=name,
        current="queues",
        crumbs=[(_("Queues"), reverse_page("queues"))],
        data={
            "key": key,
            "row": row.to_detail_json(),
            **buttons,
            "has_groups": not groups["groups_note"],
            "removed": removed,
            "task_results": reverse_page("task-results"),
            **detail.related.to_json(),
        },
        row=row,
        item=QueueListItem.at(row, read_freshness().as_of_ms),
        outcomes=[outcome | {"task": tasks.get(outcome["id"])} for outcome in outcomes],
        consumer=declared_consumers(strict=False).get((store, name)),
        detail=detail,
        letters=detail.related.dead_letters,
        sheet=_balance_sheet(row),
        verdict_state=get_verdict(BALANCE).state_at(now),
        violations=list_violations(BALANCE, gid=key),
        dead_letter_queue_url=_dead_letter_queue_url(row),
        **_actions_context(request, row, buttons["able"]),
        **groups,
        dead_letters_url=queue_url(store, name, route="dead-letters"),
    )


def _error_groups(
    ref: QueueRef, detail: detail_queries.QueueDetail, now: int, *, can_peek: bool
) -> dict[str, Any]:
    """Return the errors of the dead letters if that is quick. Otherwise the script loads them."""
    row, summary = detail.row, detail.related.dead_letters
    if not can_peek:
        return no_groups(gettext("Browse the dead letters to see their errors."))
    if summary.count == 0:
        return no_groups()
    length = row.held if summary.holder == row.name else row.dead
    if length > _INLINE_GROUPS_MAX or row.state_at(now) is QueueState.UNKNOWN:
        return no_groups(gettext("Loading…"))
    return error_groups(ref)


def _balance_sheet(row: QueueDisplayRow) -> dict[str, Any] | None:
    """Return a table that compares a queue's incoming messages with those that left or remain.

    Return None if the queue's store keeps no totals.
    """
    totals = row.totals
    if totals is None:
        return None
    outgoing = [
        (_TOTAL_LABELS[name], totals[name])
        for name in OUTGOING_TOTALS
        if totals[name] or name == "acked"
    ]
    present = [
        (_("Ready"), row.ready),
        (_("Delayed"), row.delayed),
        (_("In flight"), row.in_flight),
    ]
    incoming = [
        (_TOTAL_LABELS[name], totals[name])
        for name in INCOMING_TOTALS
        if totals[name] or name == "published"
    ]
    return {
        "outgoing": outgoing + present,
        "accounted": sum(count for _, count in outgoing + present),
        "incoming": incoming,
        "missing": row.missing,
    }


def _dead_letter_queue_url(row: QueueDisplayRow) -> str:
    return queue_url(row.store, row.dead_letter) if row.dead_letter else ""


def _actions_context(
    request: HttpRequest, row: QueueDisplayRow, unsupported: dict[str, str]
) -> dict[str, Any]:
    """Return the template context of a queue's action buttons.

    It has each action's URL and, if the pause button is disabled, the reason.
    """
    return {
        "pause_disabled_reason": disabled_reason(request, Action.PAUSE_QUEUE, unsupported["pause"]),
        "may_pause": may(request.user, Action.PAUSE_QUEUE),
        "urls": {
            action.replace("-", "_"): queue_url(row.store, row.name, route=f"queue-{action}")
            for action in ACTIONS
        },
    }
