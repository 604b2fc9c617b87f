"""Template tags and filters for the cache pages."""

from __future__ import annotations

from django import template
from django.utils.safestring import SafeString

from ..format import labels, links
from ..format.humanize import micros as tiny
from ..lists.row_templates import allow_in_rows
from .concord import badge

register = template.Library()

register.filter("cache_url", links.cache_url)


@register.simple_tag
def cache_state(name: str, extra: str = "") -> SafeString:
    """Render the badge of a cache's staleness state."""
    return badge(*labels.CACHE_STATES[name], extra)


@register.simple_tag
def key_state(name: str) -> SafeString:
    """Render the badge of a key's value in one tier of a cache."""
    return badge(*labels.KEY_STATES[name])


@register.filter
def share(part: float | None) -> str:
    """Format a fraction as `98.2 %`, or as a dash if it is None."""
    return "–" if part is None else f"{part * 100:.1f} %"  # noqa: RUF001 - as people write it


@register.filter
def unlocalized(part: float) -> str:
    """Format a number with a decimal point in any locale, for SVG attributes."""
    return f"{part:.4f}"


@register.filter
def micros(us: int | None) -> str:
    """Format microseconds as `0.4 ms`, `126 ms` or `2.1 s`."""
    return "" if us is None else tiny(us)


allow_in_rows(register, "micros", "share")
