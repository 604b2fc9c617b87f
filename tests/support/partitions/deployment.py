"""A Concord project on the three clusters: `concord run`, and clients that keep it under load."""

import json
import os
import subprocess
import sys
from collections import Counter
from collections.abc import Collection, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from config.servers import Servers
from examples.bank.money import OPENING
from tests.support.connections.own_redis import OwnRedis
from tests.support.partitions.history import CLIENTS, STOP_FILE, History, Kind, now
from tests.support.partitions.invariants import FinalState, violations
from tests.support.partitions.network import Network
from tests.support.partitions.postgresql import LinkedPair, linked_pair
from tests.support.partitions.rabbitmq import LinkedCluster, linked_cluster
from tests.support.partitions.zookeeper import LinkedEnsemble, linked_ensemble
from tests.support.stack import Stack
from tests.support.waiting import until

ROOT = Path(__file__).resolve().parents[3]
CLIENT = ("-m", "tests.support.partitions.client")
RUN = ("manage.py", "concord", "run", "--only", "prepare,finish,sweep,observe")
BANKS = ("bank_a", "bank_b")
WORK = (Kind.GRANTED, Kind.WRITTEN, Kind.CONFIRMED, Kind.DELIVERED, Kind.COMMITTED)
WITHIN_S = 90


@dataclass(frozen=True, slots=True, kw_only=True)
class Deployment:
    """The servers of the project. Redis is a single server that is never cut off."""

    network: Network
    postgresql: LinkedPair
    rabbitmq: LinkedCluster
    zookeeper: LinkedEnsemble
    redis: OwnRedis

    def environment(self, client: int | None = None) -> dict[str, str]:
        """Return the environment of a client, or of Concord's own processes.

        A client's locks and queue use only the ZooKeeper and RabbitMQ nodes with its number, so one
        client is always on the wrong side of a partition. Celery fails over between all nodes.
        """
        database = self.postgresql.servers.url.rpartition("/")[0]
        ensemble = [self.zookeeper.servers[each] for each in ([client] if client else CLIENTS)]
        own = self.rabbitmq.nodes[client or 1]
        brokers = [own, *(node for node in self.rabbitmq.nodes.values() if node is not own)]
        return os.environ | {
            "DJANGO_SETTINGS_MODULE": "tests.support.partitions.settings",
            "DATABASE_URL": f"{database}/concord",
            "BANK_A_URL": f"{database}/bank_a",
            "BANK_B_URL": f"{database}/bank_b",
            "POSTGRESQL_PORTS": ",".join(map(str, self.postgresql.client_ports)),
            "REDIS_URL": self.redis.url,
            "ZOOKEEPER_HOSTS": ",".join(server.hosts for server in ensemble),
            "RABBITMQ_URL": own.url,
            "BROKER": "rabbitmq",
            "BROKER_URLS": ";".join(node.url for node in brokers),
            "LOG_JSON": "0",
            "LOG_LEVEL": "WARNING",
            "PYTHONWARNINGS": "ignore",
        }

    def python(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Run a program of the project until it exits, and capture its standard output."""
        return subprocess.run(
            [sys.executable, *arguments],
            cwd=ROOT,
            env=self.environment(),
            stdout=subprocess.PIPE,
            text=True,
            check=False,
            timeout=300,
        )

    def final_state(self) -> FinalState:
        """Read the state that the invariants refer to from the primary."""
        query = self.postgresql.query
        gained = f"SELECT sum(savings + checking - {OPENING}) FROM bank_account"
        in_a, in_b = (
            {gid for (gid,) in query(b, "SELECT gid FROM bank_application")} for b in BANKS
        )
        return FinalState(
            row_values=dict(query("bank_a", "SELECT id, basis_points FROM bank_interest_rate")),
            receipts=(in_a, in_b),
            cents_gained=sum(query(bank, gained)[0][0] for bank in BANKS),
            prepared=[gid for (gid,) in query("concord", "SELECT gid FROM pg_prepared_xacts")],
            verdicts=dict(query("concord", "SELECT name, state FROM concord_verdict")),
        )


class Load:
    """The running clients of one test."""

    def __init__(self, deployment: Deployment, history: History) -> None:
        self._deployment = deployment
        self.history = history

    def wait_for(self, *kinds: Kind, clients: Collection[int] = CLIENTS) -> None:
        """Wait until each of the clients has completed a new call of each kind."""
        since = now()
        for kind in kinds:
            until(
                lambda kind=kind: (
                    {each.client for each in self.history.read(kind, since=since)} >= set(clients)
                ),
                f"{kind} in clients {sorted(clients)}",
                within_s=WITHIN_S,
            )

    def stop_and_check(self) -> None:
        """Require progress, stop the load, let Concord finish its work, and check every rule."""
        self.wait_for(*WORK)
        (self.history.folder / STOP_FILE).touch()
        until(self._has_stopped, "the clients stop", within_s=WITHIN_S)
        with suppress(AssertionError):  # the invariants name what is missing
            until(self._is_finished, "the work is finished", within_s=WITHIN_S)
        self._wait_for_verdicts()
        broken = violations(self.history.read(), self._deployment.final_state())
        reported = "SELECT sentence FROM concord_violation"
        assert not broken, (broken, self._deployment.postgresql.query("concord", reported))
        report = json.loads(
            self._deployment.python("manage.py", "concord", "verify", "--json").stdout
        )
        assert (report["findings"], report["locks"]["findings"]) == ([], []), report
        assert report["judged"] >= len(self.history.read(Kind.COMMITTED)), report
        assert report["locks"]["grants"] > 0, report

    def _has_stopped(self) -> bool:
        return len(self.history.read(Kind.STOPPED)) == len(CLIENTS)

    def _is_finished(self) -> bool:
        confirmed, delivered = (
            {each.key for each in self.history.read(kind)}
            for kind in (Kind.CONFIRMED, Kind.DELIVERED)
        )
        pending = """
            SELECT gid FROM concord_transaction WHERE next_at IS NOT NULL
            UNION SELECT gid FROM pg_prepared_xacts"""
        return confirmed <= delivered and not self._deployment.postgresql.query("concord", pending)

    def _wait_for_verdicts(self) -> None:
        """Wait until the observer has checked the locks and the transactions once more."""
        query = self._deployment.postgresql.query
        ((since,),) = query("concord", "SELECT now()")
        fresh = (
            f"SELECT name FROM concord_verdict WHERE checked_at > '{since}' AND state <> 'CHECKING'"
        )
        until(
            lambda: {("atomicity",), ("mutual_exclusion",)} <= set(query("concord", fresh)),
            "the observer updates its verdicts",
            within_s=WITHIN_S,
        )


@contextmanager
def running_deployment(folder: Path) -> Iterator[Deployment]:
    """Start the clusters, create the tables and run Concord's processes during the block."""
    with ExitStack() as stack:
        network = stack.enter_context(Network())
        redis = OwnRedis(folder, "--appendonly", "yes")
        stack.callback(redis.kill)
        deployment = Deployment(
            network=network,
            postgresql=stack.enter_context(linked_pair(network)),
            rabbitmq=stack.enter_context(linked_cluster(network)),
            zookeeper=stack.enter_context(linked_ensemble(folder, network)),
            redis=redis,
        )
        deployment.python(*CLIENT, "seed").check_returncode()
        deployment.postgresql.join()
        processes = Stack(stack.enter_context(Servers()), deployment.environment())
        processes.run("concord", (*RUN, "--concurrency", "prepare=3,finish=1"))
        yield deployment


@contextmanager
def running_load(deployment: Deployment, folder: Path) -> Iterator[Load]:
    """Run the clients during the block, which starts when each has done every kind of work."""
    load = Load(deployment, History(folder))
    with Servers() as supervisor:
        for client in CLIENTS:
            processes = Stack(supervisor, deployment.environment(client))
            processes.run(f"client-{client}", (*CLIENT, str(client), str(folder)))
        load.wait_for(*WORK)
        yield load
        print(dict(Counter(each.kind for each in load.history.read())))
