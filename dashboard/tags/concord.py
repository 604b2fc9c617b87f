"""Template tags and filters for all pages: icons, ids, state badges, times and the import map."""

from __future__ import annotations

import json
from typing import Any

from django import template
from django.utils.html import format_html, format_html_join
from django.utils.safestring import SafeString, mark_safe

from coordination import conf
from coordination.base.admin.history_pages import page_links
from coordination.base.admin.reveal import reveal_refusal
from coordination.health.object_names import name_in
from coordination.transactions.core.block_wording import in_block_terms
from coordination.translatable import Text

from ..database import QueryTimeoutError
from ..event_log.freshness import read_freshness
from ..format import action_results, humanize, labels, links
from ..format.timestamps import now_ms
from ..interventions.trail import audit_trail
from ..limits import COUNT_MAX
from ..lists import row_templates
from ..locks.rows import LockDisplayRow, lock_state_label, summarize_owners
from ..overview import navigation
from ..overview.menu import build_menu
from ..overview.unused_pages import unused_pages
from ..package import route_name
from ..queues.rows import QueueDisplayRow
from ..web.assets import asset_url
from ..web.import_map import build_import_map
from ..web.languages import other_languages
from . import object_health

register = template.Library()

_TAIL = 6
_TOKEN_TAIL = 7

register.filter("duration", humanize.duration)
register.filter("key_url", links.lock_key_url)
register.filter("rate", humanize.rate)
register.filter("reveal_refusal", reveal_refusal)
register.filter("route", route_name)
register.filter("thousands", humanize.number)
register.simple_tag(asset_url, name="asset")
register.simple_tag(audit_trail, takes_context=True)
register.simple_tag(other_languages)
register.simple_tag(page_links, name="history_links")
register.simple_tag(action_results.note_style)
register.simple_tag(links.object_url, name="object_of")
register.simple_tag(links.message_url, name="message_of")
register.simple_tag(links.queue_url, name="queue_of")
register.tags.update(object_health.register.tags)
register.tags.update(row_templates.register.tags)
register.filters.update(row_templates.register.filters)


@register.simple_tag(takes_context=True)
def import_map(context: dict[str, Any]) -> SafeString:
    """Render the import map, which is the page's only inline script, with the CSP nonce."""
    # Escape "<" as json_script does, so that no file name can close the element.
    text = json.dumps(build_import_map(), sort_keys=True).replace("<", "\\u003C")
    # django-csp puts the nonce on the request, and Django's own CSP puts it in the context.
    nonce = getattr(context["request"], "csp_nonce", context.get("csp_nonce", ""))
    return format_html(
        '<script type="importmap" nonce="{}">{}</script>',
        nonce,
        mark_safe(text),  # noqa: S308 - our own file names, escaped above
    )


@register.simple_tag(takes_context=True)
def navigation_counts(context: dict[str, Any]) -> dict[str, Any]:
    """Return the counts for the navigation entries, the `unused` pages, and the `menu`.

    The counts are zero if the query times out.
    """
    freshness = context.get("freshness") or read_freshness()
    try:
        counts = navigation.navigation_counts(freshness.as_of_ms)
    except QueryTimeoutError:
        counts = {}
    unused = unused_pages(counts) - {context.get("current")}
    hidden = unused if context.get("may_audit") else unused | {"interventions"}
    menu = build_menu(context.get("current", ""), counts=counts, hidden=hidden)
    zeros = dict.fromkeys(navigation.NAVIGATION_COUNT_KEYS, 0)
    return {**zeros, **counts, "unused": unused, "menu": menu}


@register.simple_tag
def is_masking_on() -> bool:
    """Return whether COORDINATION["REDACT"] masks secrets."""
    return conf.current().redact is not None


@register.simple_tag
def icon(name: str, extra: str = "") -> SafeString:
    """Render a 16 px icon from the sprite."""
    return format_html(
        '<svg class="i{}" aria-hidden="true"><use href="{}#{}"/></svg>',
        f" {extra}" if extra else "",
        asset_url("concord/img/icons.svg"),
        name,
    )


register.filter("in_block_terms", in_block_terms)


@register.filter
def gid(value: str) -> SafeString:
    """Render a transaction id with its last six characters in bold."""
    return format_html('<span class="id">{}<b>{}</b></span>', value[:-_TAIL], value[-_TAIL:])


@register.filter
def tail(value: str | int) -> str:
    """Return the last six characters of an id or token.

    The operator types them to confirm an action.
    """
    return str(value)[-_TAIL:]


def badge(
    label: Text, icon_name: str, hue: str, muted: bool = False, extra: str = ""
) -> SafeString:
    """Render a state badge. With `muted` and no `extra` class, only the icon is coloured."""
    classes = " ".join(filter(None, ("st", "end" if muted and not extra else "", extra)))
    return format_html(
        '<span class="{}" data-s="{}">{}{}</span>', classes, hue, icon(icon_name), label
    )


@register.simple_tag
def state(name: str, extra: str = "") -> SafeString:
    """Render the badge of a transaction's state."""
    return badge(*labels.TRANSACTION_STATES[name], extra)


@register.simple_tag
def lock_state(row: LockDisplayRow, name: str, extra: str = "") -> SafeString:
    """Render the badge of a lock's state. A held lock gets the icon of its kind."""
    _, icon_name, hue, muted = labels.LOCK_STATES[name]
    if name == "held":
        icon_name = labels.LOCK_KIND_ICONS.get(row.kind, icon_name)
    return badge(lock_state_label(name, row), icon_name, hue, muted, extra)


@register.simple_tag
def queue_state(name: str, extra: str = "") -> SafeString:
    """Render the badge of a queue's state."""
    return badge(*labels.QUEUE_STATES[name], extra)


@register.simple_tag
def message_state(name: str, extra: str = "") -> SafeString:
    """Render the badge of a message's state."""
    return badge(*labels.MESSAGE_STATES.get(name, (name, "unknown", "unknown")), extra=extra)


@register.filter
def event_label(kind: str) -> Text:
    """Return the label of an event in a message's history."""
    return labels.MESSAGE_EVENTS.get(kind, (kind, "", ""))[0]


@register.filter
def event_icon(kind: str) -> str:
    """Return the icon of an event in a message's history."""
    return labels.MESSAGE_EVENTS.get(kind, ("", "unknown", ""))[1]


@register.filter
def event_hue(kind: str) -> str:
    """Return the colour of an event in a message's history."""
    return labels.MESSAGE_EVENTS.get(kind, ("", "", ""))[2]


@register.filter
def queue_url(row: QueueDisplayRow) -> str:
    """Return the URL of a queue's page."""
    return links.queue_url(row.store, row.name)


@register.simple_tag
def grant_state(how: str) -> SafeString:
    """Render the badge that says whether a lock grant is still held, or how it ended."""
    return badge(*labels.GRANT_STATES.get(how, labels.GRANT_STATES["released"]))


@register.filter
def lock_url(row: LockDisplayRow) -> str:
    """Return the URL of a lock's page."""
    return links.lock_url(row.store, row.kind, row.name)


@register.filter
def key_name(key: str, kind: str = "lock") -> str:
    """Return the name of a lock, counter or queue from its key, without the store alias or other
    parts.
    """
    return name_in(kind, key)


@register.filter
def token_tail(token: int | str) -> str:
    """Return an ellipsis and the last digits of a fencing token, which are enough to tell tokens
    apart.
    """
    return f"…{str(token)[-_TOKEN_TAIL:]}"


@register.filter
def span(ms: int | None) -> str:
    """Format milliseconds as `40 ms` or `1.2 s`."""
    return "" if ms is None else humanize.span(ms)


@register.filter
def tiny(us: int) -> str:
    """Format microseconds as `0.4 ms`, `126 ms` or `2.1 s`."""
    return humanize.micros(us)


@register.filter
def owners(row: LockDisplayRow) -> str:
    """Return a lock's first holder and the number of others, such as `billing-1 +3`."""
    return summarize_owners(row.holders)


@register.simple_tag
def verdict_state(name: str, extra: str = "") -> SafeString:
    """Render the badge of a verdict, which says whether a checked guarantee holds."""
    icon_name, hue = labels.VERDICTS[name]
    return format_html(
        '<span class="st caps {}" data-s="{}">{}{}</span>',
        extra,
        hue,
        icon(icon_name),
        labels.VERDICT_LABELS[name],
    )


@register.simple_tag
def health_state(status: str) -> SafeString:
    """Render the badge of a health status."""
    return badge(*labels.HEALTH_STATES[status])


@register.filter
def health_icon(status: str) -> str:
    """Return the icon of a health status."""
    return labels.HEALTH_STATES[status][1]


@register.filter
def capped(count: int) -> str:
    """Format a count, as `1,000+` if it exceeds `COUNT_MAX`, the limit at which counting stops."""
    return humanize.capped(count, COUNT_MAX)


@register.simple_tag
def phase(marks: str, *, doubt: bool, label: str) -> SafeString:
    """Render a transaction's progress: a box per vote, the decision, and a box per branch
    result.
    """
    votes, decision, results = marks.split("|")
    boxes = {"y": "y", "n": "n", "r": "r", "b": "b", "c": "c", "u": "u", "x": "x", "-": ""}
    box = '<i class="{}"></i>'
    return format_html(
        '<span class="phase{}" role="img" aria-label="{}" title="{}">{}<span class="d {}"></span>'
        "{}</span>",
        " done" if decision else "",
        label,
        label,
        format_html_join("", box, ((boxes[mark],) for mark in votes)),
        decision or ("q" if doubt else ""),
        format_html_join("", box, ((boxes[mark],) for mark in results)),
    )


@register.filter
def since(ms: int | None) -> str:
    """Format the time that has passed since a timestamp in epoch milliseconds."""
    return "" if ms is None else humanize.duration(now_ms() - ms)


def _time_element(ms: int, format_name: str, utc_text: str) -> SafeString:
    """Render a `<time>` element, which `shell.js` converts to the viewer's time zone."""
    return format_html(
        '<time datetime="{0}" title="{0}" data-format="{1}">{2}</time>',
        humanize.iso(ms),
        format_name,
        utc_text,
    )


@register.filter
def clock(ms: int | None) -> str:
    """Render a timestamp as the time of day, with milliseconds."""
    return "" if ms is None else _time_element(ms, "ms", humanize.clock(ms))


@register.filter
def clock_s(ms: int | None) -> str:
    """Render a timestamp as the time of day, to the second."""
    return "" if ms is None else _time_element(ms, "s", humanize.clock(ms, exact=False))


@register.filter
def date_time(ms: int | None) -> str:
    """Render a timestamp as a date and time."""
    return "" if ms is None else _time_element(ms, "date", humanize.date_time(ms))


@register.filter
def moment(ms: int | None) -> str:
    """Render a timestamp as the time of day, adding the date if it is not today for the viewer."""
    return "" if ms is None else _time_element(ms, "auto", humanize.date_time(ms))


@register.filter
def json_text(value: Any) -> str:
    """Format a value on one line, as JSON unless it is a string.

    Used for the evidence that is stored when a guarantee is checked.
    """
    return value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)


@register.filter
def sheets(names: str) -> list[str]:
    """Return the URLs of the named stylesheets."""
    return [asset_url(f"concord/css/{name}.css") for name in names.split()]


@register.filter
def lanes(heights: str) -> list[dict[str, Any]]:
    """Return the SVG curves of the login page's background, which meet at its centre (720, 450)."""
    curves = []
    for index, text in enumerate(heights.split()):
        y, x = int(text), 180 + index * 14
        meet = 450 + (y - 450) * 0.3
        curves.append(
            {
                "x": x,
                "y": y,
                "mirror": 1440 - x,
                "left": f"M{x} {y}C{x + 190} {y} 450 {meet} 720 450",
                "right": f"M{1440 - x} {y}C{1250 - x} {y} 990 {meet} 720 450",
            }
        )
    return curves


row_templates.allow_in_rows(register, "duration", "moment", "since", "span")
row_templates.allow_in_rows(register, "gid", "rate", "tail", "thousands", "token_tail")
