"""Makes the project fixtures available to the tests in this folder."""

from tests.support.connections.mariadb import mariadb
from tests.support.queues.rabbitmq_store import node
from tests.support.setups.fixtures import all_stores, migrated, project

__all__ = ["all_stores", "mariadb", "migrated", "node", "project"]
