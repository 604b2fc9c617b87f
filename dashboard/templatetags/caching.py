"""Makes the template library `dashboard.tags.caching` available as `{% load caching %}`."""

from ..tags.caching import register

__all__ = ["register"]
