"""Finds the name of a lock, counter or other object in the key of its record."""

from coordination.counters.core.events import parse_counter_key


def name_in(kind: str, key: str) -> str:
    """Return the name in the key of an object of this kind."""
    if kind == "counter":
        return parse_counter_key(key)[1]
    return key.split(" ", {"lock": 2, "queue": 1, "dead-letters": 1}.get(kind, 0))[-1]
