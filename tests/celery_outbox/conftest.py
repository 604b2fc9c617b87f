"""Registers the shared fixtures that the tests in this folder use."""

from tests.support.celery_outbox.in_process import as_in_production, shop
from tests.support.celery_outbox.rabbit_outbox import rabbit
from tests.support.celery_outbox.serializers import own_serializers
from tests.support.celery_outbox.stepped_worker import worker
from tests.support.celery_outbox.stopped_clocks import clocks, fragile_outbox, outbox
from tests.support.connections.mariadb import mariadb
from tests.support.connections.own_redis import own_redis
from tests.support.connections.pgbouncer import pool
from tests.support.contexts.fixtures import context_servers, contexts
from tests.support.contexts.isolation import default_level
from tests.support.queues.rabbitmq_store import node
from tests.support.queues.stores import sqlite_queues
from tests.support.security.key_rotation import empty_stores, use_keys

__all__ = [
    "as_in_production",
    "clocks",
    "context_servers",
    "contexts",
    "default_level",
    "empty_stores",
    "fragile_outbox",
    "mariadb",
    "node",
    "outbox",
    "own_redis",
    "own_serializers",
    "pool",
    "rabbit",
    "shop",
    "sqlite_queues",
    "use_keys",
    "worker",
]
