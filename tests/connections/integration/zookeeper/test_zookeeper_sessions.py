"""Concord uses the session timeout that the server granted, not the requested one."""

import contextlib
from concurrent.futures import ThreadPoolExecutor

import pytest

from coordination import counter, lock, registry
from coordination.exceptions import CoordinationError, StoreUnavailable
from coordination.health.doctor import zookeeper_rabbitmq
from coordination.membership.stores.backends import member_store
from coordination.runtime import clock, deadlines
from tests.support.connections.own_zookeeper import OwnZooKeeper
from tests.support.deadlines import within
from tests.support.locks.zookeeper_store import frozen
from tests.support.waiting import pass_time, until

GRANTED_S = 6


@pytest.fixture(scope="module")
def server(zookeeper_installed, tmp_path_factory):
    server = OwnZooKeeper(tmp_path_factory.mktemp("short"), peers=("maxSessionTimeout=6000",))
    server.start()
    yield server
    server.kill()


@pytest.fixture(autouse=True)
def long_session(server, use, root):
    use(f"{server.hosts}{root}", deadline_s=30, session_s=60)


@pytest.mark.alone
def test_holder_learns_of_a_silent_server_before_the_granted_session_ends(server):
    """Steady requests stop kazoo's pings, and none times out, so neither reveals the frozen
    server.
    """
    grant = lock("order", ttl=60, renew=False).acquire()

    def read():
        with contextlib.suppress(CoordinationError):
            counter("stock").get()

    with ThreadPoolExecutor(32) as threads, frozen(server):
        with within(GRANTED_S, slack_s=0):
            while grant.lost is None:
                threads.submit(read)
                pass_time(0.25)


def test_deadline_of_the_enclosing_call_applies(server):
    counter("stock").add(1)
    with pytest.raises(StoreUnavailable):
        deadlines.run(lambda: counter("stock").add(1), until=clock.monotonic())
    assert counter("stock").get() == 1


def test_member_lease_and_doctor_use_the_latest_granted_session_timeout(server):
    members = member_store("zookeeper")

    assert "session timeout 6 s" in zookeeper_rabbitmq.probe("zookeeper", "zookeeper").detail
    assert members.lease_ms == GRANTED_S * 1000

    server.kill()
    server._peers = ("maxSessionTimeout=5000",)
    server.start()
    until(
        lambda: zookeeper_rabbitmq.probe("zookeeper", "zookeeper").answered,
        "the client has reconnected",
    )

    assert members.lease_ms == registry.zookeeper_store("zookeeper").session_ms == 5_000
