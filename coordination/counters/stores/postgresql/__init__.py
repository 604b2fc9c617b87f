"""Counters in PostgreSQL. The SQL functions are in the migrations."""
