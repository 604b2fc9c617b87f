"""The page that shows the running processes and the Celery queues."""
