"""The files of a project that calls its own Celery API."""
