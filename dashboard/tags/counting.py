"""Template tags and filters for the counter pages."""

from __future__ import annotations

from django import template
from django.utils.safestring import SafeString

from ..counters.rows import CounterDisplayRow
from ..format import labels, links
from ..lists.row_templates import allow_in_rows
from .concord import badge

register = template.Library()


@register.simple_tag
def counter_state(name: str, extra: str = "") -> SafeString:
    """Render the badge of a counter's state."""
    return badge(*labels.COUNTER_STATES[name], extra)


@register.simple_tag
def change_badge(kind: str, count: int = 1) -> SafeString:
    """Render the badge of a change's type, with the count if it covers several changes."""
    label, icon_name = labels.COUNTER_CHANGES.get(kind, (kind, "unknown"))
    suffix = f" ×{count:,}" if count > 1 else ""  # noqa: RUF001 - as people write it
    return badge(f"{label}{suffix}", icon_name, "idle")


@register.filter
def counter_url(row: CounterDisplayRow) -> str:
    """Return the URL of a counter's page."""
    return links.counter_url(row.store, row.name)


@register.filter
def signed(amount: int) -> str:
    """Format a number with its sign, using a minus sign that is as wide as the plus."""
    return "±0" if amount == 0 else f"{amount:+,}".replace("-", "−")  # noqa: RUF001


@register.filter
def per_second(rate: float) -> str:
    """Format a rate as `0.4` or `12`."""
    if rate == 0:
        return "0"
    return f"{rate:.1f}" if rate < 10 else f"{rate:,.0f}"


allow_in_rows(register, "per_second", "signed")
