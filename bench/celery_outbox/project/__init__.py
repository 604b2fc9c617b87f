"""A Celery project, with or without Concord."""
