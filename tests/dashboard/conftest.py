"""Registers the shared fixtures that the tests in this folder use."""

from tests.support.caches.audit import sessions
from tests.support.celery_outbox.in_process import shop
from tests.support.celery_outbox.serializers import own_serializers
from tests.support.celery_rows import celery_outbox
from tests.support.dashboard.queues import emptied
from tests.support.dashboard.screens import ada
from tests.support.django_tasks.follow_up_tasks import after, declare
from tests.support.django_tasks.task_queues import backend, database, either, name, worker
from tests.support.make_up import up
from tests.support.queues.stores import postgresql_queues, sqlite_queues
from tests.support.transactions.spans import traced

__all__ = [
    "ada",
    "after",
    "backend",
    "celery_outbox",
    "database",
    "declare",
    "either",
    "emptied",
    "name",
    "own_serializers",
    "postgresql_queues",
    "sessions",
    "shop",
    "sqlite_queues",
    "traced",
    "up",
    "worker",
]
