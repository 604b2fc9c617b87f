"""The library behind `{% load concord %}`."""

from ..tags.concord import register

__all__ = ["register"]
