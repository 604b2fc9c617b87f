"""Queues in PostgreSQL, implemented with SQL functions."""
