"""Celery apps that last for one test."""

from collections.abc import Iterator
from contextlib import contextmanager

from celery import Celery
from celery.backends.redis import RedisBackend


@contextmanager
def temporary_app(name: str, **options) -> Iterator[Celery]:
    """Yield an app, and then close its result backend too, which Celery leaves open.

    The garbage collector may finalize a socket before its client, which raises a ResourceWarning.
    """
    with Celery(name, set_as_current=False, **options) as app:
        try:
            yield app
        finally:
            if isinstance(app.backend, RedisBackend):
                app.backend.result_consumer.stop()
                app.backend.client.connection_pool.disconnect()
