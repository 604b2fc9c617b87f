"""CELERY_OUTBOX and `@once`: the project's Celery tasks commit with its transactions.

Each message has a row, which `sending` inserts in the caller's transaction and publishes after
the commit. A `worker` runs a message only once it has claimed that row, so a second copy runs
nothing. The `sweeper` can therefore send a message again whenever it seems to be lost.
"""
