"""Messages between processes: Celery requests, signed peer messages and outcome notifications."""
