"""The pages of the tasks of CELERY_OUTBOX. They read its table in every database."""
