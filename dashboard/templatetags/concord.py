"""Registers the template tags shared by all dashboard pages as `{% load concord %}`."""

from ..tags.concord import register

__all__ = ["register"]
