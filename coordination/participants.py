"""Imports the modules that let counters and queues take part in distributed transactions.

Each module registers itself when it is imported.
"""

from coordination.counters import effect_provider as counter_effects
from coordination.counters import participants as counters
from coordination.queues import effect_provider as queue_effects
from coordination.queues import participants as queues

__all__ = ["counter_effects", "counters", "queue_effects", "queues"]
