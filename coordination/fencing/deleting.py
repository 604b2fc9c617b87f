"""An older import path of `cascading`. New code imports it from `coordination.fencing`."""

from coordination.fencing.client.cascade_deletes import cascading

__all__ = ["cascading"]
