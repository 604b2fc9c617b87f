"""Network partitions under load, with clusters of ZooKeeper, RabbitMQ and PostgreSQL.

Each test cuts one cluster while the whole load runs, and ends with the same checks. To run one:
`pytest --soak tests/partitions -k zookeeper`. A failed test leaves the clients' histories in its
temporary folder.
"""

from contextlib import ExitStack

import pytest

from tests.support.partitions import postgresql, rabbitmq, zookeeper
from tests.support.partitions.deployment import WITHIN_S, running_deployment, running_load
from tests.support.partitions.history import CLIENTS, QUEUE, Kind, now
from tests.support.waiting import until

pytestmark = [pytest.mark.soak, pytest.mark.timeout(900)]

ALL_DEADLINES_S = 12
"""After this long, the deadlines of statements and of transactions have passed."""


@pytest.fixture(scope="module")
def deployment(rabbitmq_installed, zookeeper_installed, tmp_path_factory):
    with running_deployment(tmp_path_factory.mktemp("clusters")) as running:
        yield running


@pytest.fixture
def load(deployment, tmp_path):
    with running_load(deployment, tmp_path) as running:
        yield running


def wait_for_entry(load, what, kind, matches, *, since):
    def found():
        return any(map(matches, load.history.read(kind, since=since)))

    until(found, what, within_s=WITHIN_S)


def test_isolated_zookeeper_leader(deployment, load):
    leader, since = deployment.zookeeper.wait_for_leader(), now()

    def is_own_row(entry):
        return entry.client == entry.key == leader

    wait_for_entry(load, "the leader's client holds a lock", Kind.WRITTEN, is_own_row, since=since)

    with deployment.network.isolated(zookeeper.node_name(leader)):
        assert deployment.zookeeper.wait_for_leader(without=leader) != leader
        leaderless_at = now()
        wait_for_entry(load, "that holder is fenced off", Kind.REJECTED, is_own_row, since=since)
        load.wait_for(Kind.GRANTED, clients=set(CLIENTS) - {leader})
        grants = load.history.read(Kind.GRANTED, since=leaderless_at)
        assert [each for each in grants if each.client == leader] == []

    deployment.zookeeper.wait_for_leader()
    assert deployment.zookeeper.direct_connections() == []
    load.stop_and_check()


def test_isolated_rabbitmq_queue_leader(deployment, load):
    leader = deployment.rabbitmq.wait_for_leader(QUEUE)
    load.wait_for(Kind.CONFIRMED)

    with deployment.network.isolated(rabbitmq.node_name(leader)):
        since = now()
        assert deployment.rabbitmq.wait_for_leader(QUEUE, without=leader) != leader
        load.wait_for(Kind.CONFIRMED, Kind.DELIVERED, clients=set(CLIENTS) - {leader})
        # RabbitMQ can stay split if the network heals before the isolated node has paused.
        deployment.rabbitmq.nodes[leader].wait_until_paused()
        confirms = load.history.read(Kind.CONFIRMED, since=since)
        assert [each for each in confirms if each.client == leader] == []

    load.stop_and_check()


def assert_commits_block(deployment, load, *, for_s):
    """Wait until a transfer fails after `for_s`, and require that nothing has committed."""
    since = now()

    def is_late(entry):
        return entry.ended > since + for_s

    until(deployment.postgresql.has_blocked_commits, "a commit waits for the standby")
    wait_for_entry(load, "a transfer times out", Kind.UNANSWERED, is_late, since=0)
    assert load.history.read(Kind.WRITTEN, since=since) == []
    assert load.history.read(Kind.COMMITTED, since=since) == []


def test_isolated_postgresql_standby_then_failover(deployment, load):
    pair, network = deployment.postgresql, deployment.network
    primary, standby = pair.servers.primary, pair.servers.standby

    with network.isolated(postgresql.node_name(standby)):
        assert_commits_block(deployment, load, for_s=0)
    load.wait_for(Kind.WRITTEN, Kind.COMMITTED)

    with ExitStack() as primary_isolated:
        # The standby lacks whatever the primary does from here on.
        with network.isolated(postgresql.node_name(standby)):
            assert_commits_block(deployment, load, for_s=ALL_DEADLINES_S)
            primary_isolated.enter_context(network.isolated(postgresql.node_name(primary)))
        pair.promote()
        load.wait_for(Kind.WRITTEN, Kind.COMMITTED)
        primary.kill()  # as a failover tool must, before clients can reach it again

    pair.join()
    load.stop_and_check()
