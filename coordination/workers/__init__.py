"""Monitors background processes, and schedules Celery's periodic tasks.

This package holds the heartbeats of Celery workers and `concord` processes, the lengths of Celery's
queues, and Celery beat schedulers that can run in several processes at once.
"""
