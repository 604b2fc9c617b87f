"""The app with the Celery tasks of the drills."""
