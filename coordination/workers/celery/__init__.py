"""Concord's part in a Celery worker, and the workers that start on demand."""
