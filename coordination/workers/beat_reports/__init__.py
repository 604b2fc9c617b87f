"""Notices when a Celery beat stops or cannot send an entry, whatever its scheduler.

The heartbeats of `coordination.workers` cannot do that. They expire after an hour, and are lost
with Redis's data.
"""
