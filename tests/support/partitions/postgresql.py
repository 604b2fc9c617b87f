"""A PostgreSQL primary and its synchronous standby, reached only through a `Network`."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from urllib.parse import urlsplit

import psycopg

from tests.support.connections.postgresql_pair import Member, Pair, pair
from tests.support.partitions.network import Network
from tests.support.waiting import until

_WAITING = "SELECT 1 FROM pg_stat_activity WHERE wait_event = 'SyncRep'"
_FOLLOWING = "SELECT 1 FROM pg_stat_replication WHERE sync_state = 'sync'"


def node_name(member: Member) -> str:
    """Return a server's name in the network, which stays when the server's role changes."""
    return f"postgresql-{member.port}"


class LinkedPair:
    """The two servers, and the ports through which clients reach them."""

    def __init__(self, servers: Pair, network: Network) -> None:
        self.servers = servers
        self._network = network
        self.client_ports = [
            network.link("clients", node_name(member), member.port)
            for member in (servers.primary, servers.standby)
        ]

    def join(self) -> None:
        """Start the standby from a copy of the primary, and let it replicate through a link."""
        self.servers.join()
        primary, standby = self.servers.primary, self.servers.standby
        port = self._network.link(node_name(standby), node_name(primary), primary.port)
        ((direct,),) = standby.ask("SHOW primary_conninfo")
        standby.set("primary_conninfo", f"{direct} port={port} application_name=linked")
        linked = f"{_FOLLOWING} AND application_name = 'linked'"
        until(lambda: bool(primary.ask(linked)), "the standby follows")

    def promote(self) -> None:
        """Promote the standby. The former primary keeps running."""
        servers = self.servers
        assert servers.standby.ask("SELECT pg_promote()") == [(True,)]
        servers.primary, servers.standby = servers.standby, servers.primary

    def has_blocked_commits(self) -> bool:
        """Return whether a commit on the primary is waiting for the standby."""
        return bool(self.servers.primary.ask(_WAITING))

    def query(self, database: str, sql: str) -> list[tuple[Any, ...]]:
        """Run a query in one of the project's databases on the primary, bypassing the network."""
        url = urlsplit(self.servers.url)._replace(path=f"/{database}").geturl()
        with psycopg.connect(url, port=self.servers.primary.port, autocommit=True) as connection:
            return connection.execute(sql).fetchall()


@contextmanager
def linked_pair(network: Network) -> Iterator[LinkedPair]:
    """Run the primary during the block. The standby starts with `join`."""
    with pair() as servers:
        yield LinkedPair(servers, network)
