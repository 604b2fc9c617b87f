"""Private PostgreSQL, Redis, RabbitMQ and ZooKeeper servers for the demo, tests and benchmarks.

``with Servers("postgresql", "redis") as servers:`` starts them, and ``servers.environment`` holds
their URLs for other processes. If the environment already names a server, that server is used
instead.
"""

from config.servers.client import Servers
from config.servers.errors import ServerError

__all__ = ["ServerError", "Servers"]
