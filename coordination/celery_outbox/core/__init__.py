"""The decisions of the Celery outbox, without I/O."""
