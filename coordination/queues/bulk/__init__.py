"""Bulk operations (move, redrive and purge), run in the caller's process or from a saved row."""
