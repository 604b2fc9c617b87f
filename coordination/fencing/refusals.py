"""An older import path of `stale_tokens`. New code imports it from `coordination.fencing`."""

from coordination.fencing.client.trigger_errors import stale_tokens

__all__ = ["stale_tokens"]
