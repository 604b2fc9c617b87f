"""The supported server types, and the environment variable that names each.

To add a type, add a module beside this one and a row to each table here.
"""

from collections.abc import Callable, Mapping
from typing import Protocol

from config.servers.postgresql import PostgreSQL
from config.servers.processes import Program
from config.servers.rabbitmq import RabbitMQ
from config.servers.redis import Redis
from config.servers.run_folder import RunFolder
from config.servers.zookeeper import ZooKeeper


class Server(Protocol):
    """A private server. It is installed into the run's folder once and may be started many
    times.
    """

    def install(self) -> tuple[Program, ...]:
        """Prepare the server's folder and return the programs to run, with the server last."""

    def ready(self) -> bool:
        """Return whether the server responds. This is polled while it starts."""

    def initialize(self) -> None:
        """Do the one-time setup that needs a running server."""

    def environment(self) -> dict[str, str]:
        """Return the server's URLs by environment variable."""


#: Server name → the environment variable that names an existing server to use instead.
VARIABLES: Mapping[str, str] = {
    "postgresql": "DATABASE_URL",
    "redis": "REDIS_URL",
    "rabbitmq": "RABBITMQ_URL",
    "zookeeper": "ZOOKEEPER_HOSTS",
}

SERVER_TYPES: Mapping[str, Callable[[RunFolder], Server]] = {
    "postgresql": PostgreSQL,
    "redis": Redis,
    "rabbitmq": RabbitMQ,
    "zookeeper": ZooKeeper,
}
