"""Stores the versioned values of `optimistic()` in PostgreSQL or SQLite."""
