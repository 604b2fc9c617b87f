"""Concord's own PostgreSQL connections, which are separate from Django's. Start at `pool`."""
