"""The library behind `{% load counting %}`."""

from ..tags.counting import register

__all__ = ["register"]
