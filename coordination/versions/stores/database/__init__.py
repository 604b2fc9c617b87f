"""Optimistic values in PostgreSQL and SQLite."""
