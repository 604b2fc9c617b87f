"""Celery code that the primitives share: the app, JSON tasks, stored signatures and routing."""
