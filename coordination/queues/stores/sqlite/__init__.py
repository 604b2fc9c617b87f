"""Queues in the project's SQLite database file."""
