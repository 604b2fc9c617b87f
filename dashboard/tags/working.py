"""Template tags and filters for the workers page."""

from __future__ import annotations

from django import template
from django.utils.safestring import SafeString

from coordination.translatable import Text

from ..format import labels
from .concord import badge

register = template.Library()


@register.simple_tag
def worker_state(name: str) -> SafeString:
    """Render the badge of a process's state."""
    return badge(*labels.WORKER_STATES[name])


@register.filter
def duty(kind: str) -> Text:
    """Describe what this kind of `concord` process does, or return "" for a Celery worker."""
    return labels.PROCESS_DESCRIPTIONS.get(kind, "")


@register.simple_tag
def celery_queue_state(name: str) -> SafeString:
    """Render the badge that says whether a Celery queue has a worker."""
    return badge(*labels.CELERY_QUEUE_STATES[name])
