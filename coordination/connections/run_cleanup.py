"""Deletes what a test run has stored under its prefix in Redis, ZooKeeper and RabbitMQ."""

import logging
from collections.abc import Callable, Iterable
from contextlib import closing
from typing import Final

from coordination.exceptions import CoordinationError
from coordination.kernel.settings.values import RABBITMQ, REDIS, ZOOKEEPER
from coordination.runtime.isolated_run import UNPREFIXED, IsolatedRun, UsedServer

logger = logging.getLogger(__name__)

DEADLINE_MS: Final = 30_000


def delete_data(run: IsolatedRun, servers: Iterable[UsedServer]) -> None:
    """Delete the data of the run and of all its workers. Log the servers on which that fails."""
    for server in servers:
        try:
            _DELETE[server.backend](
                run, server._replace(options={**server.options, UNPREFIXED: True})
            )
        except CoordinationError as error:
            logger.warning("Could not delete the tests' data, named %s: %s", run.name, error)


def _delete_keys(run: IsolatedRun, server: UsedServer) -> None:
    from coordination.connections.redis.store import RedisStore

    with closing(RedisStore(server.alias, server.location, options=server.options)) as store:
        for page in store.keys(f"concord:{run.name}*"):
            store.pipeline([("UNLINK", key) for key in page], deadline_ms=DEADLINE_MS)


def _delete_nodes(run: IsolatedRun, server: UsedServer) -> None:
    from coordination.connections.zookeeper.namespace_cleanup import delete_trees
    from coordination.connections.zookeeper.store import ZooKeeperStore

    with closing(ZooKeeperStore(server.alias, server.location, options=server.options)) as store:
        delete_trees(store, starting_with=f"concord-{run.name}")


def _delete_queues(run: IsolatedRun, server: UsedServer) -> None:
    from coordination.connections.rabbitmq import namespace_cleanup
    from coordination.connections.rabbitmq.store import RabbitMQStore

    store = RabbitMQStore(server.alias, server.location, options=server.options)

    def declared(kind: str) -> list[str]:
        start = f"{store.prefix}concord.{run.name}"
        names = (name for name in run.declarations(kind) if name.startswith(start))
        return [name.removeprefix(store.prefix) for name in names]

    with closing(store):
        namespace_cleanup.delete(store, queues=declared("queue"), exchanges=declared("exchange"))


_DELETE: Final[dict[str, Callable[[IsolatedRun, UsedServer], None]]] = {
    REDIS: _delete_keys,
    ZOOKEEPER: _delete_nodes,
    RABBITMQ: _delete_queues,
}
