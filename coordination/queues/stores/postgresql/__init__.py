"""Queues in PostgreSQL, implemented with the SQL functions in `functions/`."""
