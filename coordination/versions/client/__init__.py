"""Optimistic concurrency: writes a value or a row only if it is unchanged since the read."""
