"""The decisions about Celery beats. Nothing here does I/O."""
