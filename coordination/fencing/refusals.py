"""Keeps the old import path `coordination.fencing.refusals.stale_tokens` working.

New code imports `stale_tokens` from `coordination.fencing`.
"""

from coordination.fencing.client.trigger_errors import stale_tokens

__all__ = ["stale_tokens"]
