"""Template tags that put what health reports about an object beside the object's own state.

Each takes the object's keys by `ScopeKind`, such as `lock=row.id store=row.store`. They render the
element `<object-health>`, which `parts/object_health.js` keeps current. `health.css` then hides a
green state before a badge or after a note, and a finding that only repeats that state.
"""

from __future__ import annotations

from typing import Any

from django import template
from django.utils.safestring import SafeString

from coordination.health.object_findings import ScopeKind

from ..web.rendering import template_name

register = template.Library()


@register.simple_tag(takes_context=True)
def health_badge(context: template.Context, **scopes: Any) -> SafeString:
    """Render the object's worst finding. Place it directly after the badge of its state."""
    return _render(context, scopes, view="badge")


@register.simple_tag(takes_context=True)
def health_notes(context: template.Context, **scopes: Any) -> SafeString:
    """Render the object's findings with their fixes. Place it directly before `#sentence`."""
    return _render(context, scopes, view="notes")


def _render(context: template.Context, scopes: dict[str, Any], *, view: str) -> SafeString:
    keys = {ScopeKind(kind).value: str(key) for kind, key in scopes.items()}
    # The page's scripts start from the same findings.
    findings = [
        finding
        for finding in context["shell"]["health"]["findings"]
        if any(keys.get(kind) == key for kind, key in finding["scopes"])
    ]
    values = {"view": view, "keys": keys, "findings": findings}
    assert context.template is not None
    partial = context.template.engine.get_template(template_name("_object_health.html"))
    return SafeString(partial.render(context.new(values)).strip())
