"""Registers the shared fixtures that the tests in this folder use."""

from tests.support.celery_outbox.in_process import shop
from tests.support.connections.own_redis import own_redis
from tests.support.connections.own_zookeeper import own_zookeeper
from tests.support.connections.pgbouncer import pool
from tests.support.consensus.fixtures import (
    _quorum_servers,
    elect,
    redis_quorum,
    servers_of_quorum,
    zookeeper_registers,
)
from tests.support.django_tasks.task_queues import backend
from tests.support.http.peer_projects import ours
from tests.support.locks.zookeeper_ensemble import _servers, ensemble
from tests.support.locks.zookeeper_store import root
from tests.support.observing.event_cap import event_cap
from tests.support.queues.rabbitmq_store import configured, node
from tests.support.queues.stores import (
    postgresql_queues,
    rabbitmq_queues,
    redis_queues,
    sqlite_queues,
)
from tests.support.security.key_rotation import empty_stores, use_keys
from tests.support.transactions.block.atomic_jobs import job_on
from tests.support.transactions.block.writes import block_on, through_coordinator
from tests.support.transactions.crashes.outages import die_at
from tests.support.transactions.orphans import without_foreign_holds
from tests.support.transactions.spans import traced

__all__ = [
    "_quorum_servers",
    "_servers",
    "backend",
    "block_on",
    "configured",
    "die_at",
    "elect",
    "empty_stores",
    "ensemble",
    "event_cap",
    "job_on",
    "node",
    "ours",
    "own_redis",
    "own_zookeeper",
    "pool",
    "postgresql_queues",
    "rabbitmq_queues",
    "redis_queues",
    "redis_quorum",
    "root",
    "servers_of_quorum",
    "shop",
    "sqlite_queues",
    "through_coordinator",
    "traced",
    "use_keys",
    "without_foreign_holds",
    "zookeeper_registers",
]
