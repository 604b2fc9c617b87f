"""The Django project that runs Concord's demo and tests: settings, processes and local servers."""

from config.celery import app as celery_app

__all__ = ["celery_app"]
