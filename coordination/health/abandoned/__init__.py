"""Finds the counters, locks and messages to which changed settings no longer lead."""
