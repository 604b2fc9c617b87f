"""The caller's side: saves each message that Celery builds, and publishes it."""
