"""Counters in PostgreSQL. `functions.sql` describes the SQL functions."""
