"""Registers the shared fixtures that the tests in this folder use."""

from tests.support.connections.pgbouncer import pool
from tests.support.consensus.fixtures import _quorum_servers, elect, servers_of_quorum
from tests.support.django_tasks.task_queues import backend, database, name
from tests.support.queues.stores import postgresql_queues
from tests.support.setups.fixtures import migrated, project
from tests.support.shop.fixtures import installed, shop

__all__ = [
    "_quorum_servers",
    "backend",
    "database",
    "elect",
    "installed",
    "migrated",
    "name",
    "pool",
    "postgresql_queues",
    "project",
    "servers_of_quorum",
    "shop",
]
