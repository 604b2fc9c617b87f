"""The library behind `{% load caching %}`."""

from ..tags.caching import register

__all__ = ["register"]
