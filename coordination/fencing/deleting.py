"""Re-exports `cascading` so that its older import path keeps working.

New code imports it from `coordination.fencing`.
"""

from coordination.fencing.client.cascade_deletes import cascading

__all__ = ["cascading"]
