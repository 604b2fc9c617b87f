"""Counters and holds in SQLite."""
