"""Registers the template tags and filters of the counter pages as `{% load counting %}`."""

from ..tags.counting import register

__all__ = ["register"]
