"""The addresses of the benchmark's servers."""

import os
from urllib.parse import urlsplit

from bench.harness.failures import NOT_AVAILABLE


class ServerMissing(Exception):
    """A server that the case needs is not available on this machine."""


def redis_url(database: int = 1) -> str:
    """Return the URL of a Redis database. Concord's store uses database 1."""
    return urlsplit(os.environ["REDIS_URL"])._replace(path=f"/{database}").geturl()


def postgresql_url() -> str:
    """Return the URL of the project's default database."""
    return os.environ["DATABASE_URL"].replace("postgres://", "postgresql://", 1)


def rabbitmq_url() -> str:
    """Return the URL of RabbitMQ."""
    return _from_environment("RABBITMQ_URL", "RabbitMQ")


def zookeeper_hosts() -> str:
    """Return ZooKeeper's hosts."""
    return _from_environment("ZOOKEEPER_HOSTS", "ZooKeeper")


def require_store(alias: str) -> None:
    """Raise ServerMissing if a store of Concord needs an optional server that does not run."""
    if alias == "rabbitmq":
        rabbitmq_url()
    elif alias == "zookeeper":
        zookeeper_hosts()


def _from_environment(variable: str, server: str) -> str:
    try:
        return os.environ[variable]
    except KeyError:
        raise ServerMissing(f"{server} {NOT_AVAILABLE}") from None
