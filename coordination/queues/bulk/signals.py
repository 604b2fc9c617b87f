"""The internal signal with which higher layers follow moves and redrives."""

from django.dispatch import Signal

messages_moved = Signal()
"""Sent after a move or redrive, with `store`, the queue `to`, and `only`: a message id or None."""
