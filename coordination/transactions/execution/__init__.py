"""Code that runs branches and records their votes, in the caller or in a Celery worker."""
