"""The library behind `{% load working %}`."""

from ..tags.working import register

__all__ = ["register"]
