"""Starts and watches background processes, and schedules Celery's periodic tasks."""
