"""Counters in SQLite, and the amounts that distributed transactions reserve on them."""
