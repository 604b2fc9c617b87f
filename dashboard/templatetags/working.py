"""Registers the template tags of the dashboard's workers page as `{% load working %}`."""

from ..tags.working import register

__all__ = ["register"]
