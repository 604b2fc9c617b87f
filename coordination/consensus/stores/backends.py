"""Map a store alias to its register store or its Paxos acceptor.

To support a new technology, add its package and one line to `REGISTER_STORES` or `ACCEPTORS`.
"""

from collections.abc import Callable

from coordination import conf, registry
from coordination.consensus.core.reserved_names import PAXOS
from coordination.consensus.stores.paxos.store import PaxosRegisters
from coordination.consensus.stores.postgresql.acceptor import PostgresAcceptor
from coordination.consensus.stores.postgresql.store import PostgresRegisters
from coordination.consensus.stores.protocol import Acceptor, RegisterStore
from coordination.exceptions import InvalidArgument, NotSupportedByStore
from coordination.kernel.settings.values import DATABASE, REDIS, ZOOKEEPER, StoreSettings


def _redis_acceptor(settings: StoreSettings) -> Acceptor:
    from coordination.consensus.stores.redis.acceptor import RedisAcceptor

    return RedisAcceptor(registry.redis_store(settings.alias))


def _zookeeper_acceptor(settings: StoreSettings) -> Acceptor:
    store = registry.zookeeper_store(settings.alias)
    # Imported here because kazoo is an optional dependency.
    from coordination.consensus.stores.zookeeper.acceptor import ZooKeeperAcceptor

    return ZooKeeperAcceptor(store)


def _zookeeper_registers(settings: StoreSettings) -> RegisterStore:
    store = registry.zookeeper_store(settings.alias)
    # Imported here because kazoo is an optional dependency.
    from coordination.consensus.stores.zookeeper.store import ZooKeeperRegisters

    return ZooKeeperRegisters(store)


REGISTER_STORES: dict[str, Callable[[StoreSettings], RegisterStore]] = {
    "postgresql": PostgresRegisters,
    ZOOKEEPER: _zookeeper_registers,
}
ACCEPTORS: dict[str, Callable[[StoreSettings], Acceptor]] = {
    "postgresql": PostgresAcceptor,
    REDIS: _redis_acceptor,
    ZOOKEEPER: _zookeeper_acceptor,
}

_open_quorums: list[PaxosRegisters] = []


def acceptor_of(alias: str) -> Acceptor:
    """Return the Paxos acceptor (a voting member of the quorum) for the store `alias`.

    Raises NotSupportedByStore, before any I/O, if this kind of store cannot be an acceptor.
    """
    settings = registry.settings_of(alias)
    technology = registry.technology_of(settings)
    if technology not in ACCEPTORS:
        raise NotSupportedByStore(
            f"Store {alias!r} uses {technology}, which cannot be an acceptor (a voting member of "
            "the Paxos quorum). Use a Redis, ZooKeeper or PostgreSQL store.",
            store=alias,
        )
    return ACCEPTORS[technology](settings)


@conf.cached
def quorum() -> PaxosRegisters:
    """Return the register store that runs Paxos over the acceptors in COORDINATION["CONSENSUS"].

    Raises InvalidArgument if no acceptors are listed, or NotSupportedByStore if a listed store
    cannot be an acceptor.
    """
    settings = conf.current().consensus
    if not settings.acceptors:
        raise InvalidArgument(
            "COORDINATION['CONSENSUS']['ACCEPTORS'] is empty. List at least three stores to use "
            "Paxos."
        )
    acceptors = [acceptor_of(alias) for alias in settings.acceptors]
    registers = PaxosRegisters(acceptors, deadline_ms=settings.deadline_ms)
    _open_quorums.append(registers)
    return registers


@conf.cached
def registers_of(using: str) -> RegisterStore:
    """Return the `RegisterStore` that `using` names: a store alias, or "paxos" for the quorum.

    Raises InvalidArgument or NotSupportedByStore before any I/O.
    """
    if using == PAXOS:
        return quorum()
    settings = registry.settings_of(using)
    technology = registry.technology_of(settings)
    if technology not in REGISTER_STORES:
        raise NotSupportedByStore(
            f"Store {using!r} cannot hold registers (write-once values) by itself. Use a "
            "PostgreSQL or ZooKeeper store, or pass 'paxos' as the store alias to use a quorum "
            "of stores, which may include Redis.",
            store=using,
        )
    return REGISTER_STORES[technology](settings)


def resolve_using(using: str | None) -> str:
    """Resolve a register's `using` argument to "paxos" or a store alias.

    An empty `using` gives the default (`default_kind`). Raises InvalidArgument.
    """
    if not using:
        return default_kind()
    return PAXOS if using == PAXOS else registry.store_alias(using)


def default_kind() -> str:
    """Return where registers are stored when the caller passes no `using`.

    That is "paxos" if acceptors are configured. Otherwise it is the alias of the first database or
    ZooKeeper store or, if there is none, of the default store.
    """
    settings = conf.current()
    if settings.consensus.acceptors:
        return PAXOS
    suitable = [each for each in settings.stores.values() if each.backend in (DATABASE, ZOOKEEPER)]
    return suitable[0].alias if suitable else settings.default


def _close_quorums() -> None:
    while _open_quorums:
        _open_quorums.pop().close()


conf.when_changed(_close_quorums)
