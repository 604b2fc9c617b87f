"""Notices when a Celery beat stops or cannot send an entry, whatever its scheduler.

The heartbeats of `coordination.workers` cannot do that. They expire after an hour, are lost with
Redis's data, and release 0.8 cannot read the heartbeat of a new kind of process.
"""
