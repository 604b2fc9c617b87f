"""Only NoNode means that a node is absent: an ACL or a quota is an error in every primitive."""

from contextlib import contextmanager

import pytest
from kazoo.security import OPEN_ACL_UNSAFE, make_acl

from coordination import counter, lock, registry
from coordination.connections.zookeeper.requests import Create, Multi
from coordination.consensus.core.types import Register
from coordination.consensus.stores.zookeeper.acceptor import ZooKeeperAcceptor
from coordination.consensus.stores.zookeeper.store import ZooKeeperRegisters
from coordination.counters.stores.zookeeper.capacity_holds import ZooKeeperCounterHolds
from coordination.counters.stores.zookeeper.events import ZooKeeperCounterEvents
from coordination.counters.stores.zookeeper.store import ZooKeeperCounterStore
from coordination.exceptions import OutcomeUnknown, StoreUnavailable
from coordination.health.doctor import zookeeper_rabbitmq
from coordination.membership.core.types import Member
from coordination.membership.stores.zookeeper.store import ZooKeeperMemberStore
from tests.support.connections.own_zookeeper import OwnZooKeeper

DEADLINE_S = 600
"""A denial that is retried until this deadline outlasts the time limit of the test."""
DEADLINE_MS = DEADLINE_S * 1000
REGISTER = Register(name="outcome", period=1)
MEMBER = Member(name="web", weight=1, data={}, id="1")


@pytest.fixture(scope="module")
def server(zookeeper_installed, tmp_path_factory):
    server = OwnZooKeeper(tmp_path_factory.mktemp("denying"), peers=("enforceQuota=true",))
    server.start()
    yield server
    server.kill()


@pytest.fixture
def locks(server, use, root):
    return use(f"{server.hosts}{root}", deadline_s=DEADLINE_S, session_s=10)


@pytest.fixture
def store(locks):
    return registry.zookeeper_store("zookeeper")


@contextmanager
def restricted(server, path, *, recursive=True, **permissions):
    """Restrict the node's ACL to `permissions`, plus the right to change the ACL back."""
    with server.client() as client:
        paths = [path]
        for each in paths:
            paths += [f"{each}/{name}" for name in client.get_children(each) if recursive]
        for each in paths:
            client.set_acls(each, [make_acl("world", "anyone", admin=True, **permissions)])
        try:
            yield
        finally:
            for each in paths:
                client.set_acls(each, OPEN_ACL_UNSAFE)


def writes(store):
    return {
        "counter": lambda: counter("stock").add(41),
        "lock": lambda: lock("order", wait=0).acquire().release(),
        "register": lambda: ZooKeeperRegisters(store).decide(REGISTER, "commit"),
        "member": lambda: ZooKeeperMemberStore(store).heartbeat(
            "ring", MEMBER, known_epoch=0, deadline_ms=DEADLINE_MS
        ),
    }


def assert_denied(calls, code):
    for name, call in calls.items():
        with pytest.raises(StoreUnavailable, match=f"{code} for /") as caught:
            call()
        assert caught.value.applied is False, name


def test_unreadable_node_is_not_taken_for_an_absent_one(server, root, store, locks):
    for write in writes(store).values():
        write()
    with server.client() as client:
        client.create(f"{root}/concord/consensus/seat", b"first", makepath=True)
    counters = ZooKeeperCounterStore(store, node="test")

    with lock("held"), restricted(server, root):
        assert_denied(
            {
                "counter": counter("stock").get,
                "compare and set": lambda: counter("stock").compare_and_set(41, 40),
                "counter history": counter("stock").history,
                "counter events": ZooKeeperCounterEvents(counters).live,
                "counter holds": ZooKeeperCounterHolds(counters).kept,
                "lock": lock("held").info,
                "used locks": locks.live_resources,
                "lock events": locks.events,
                "register": lambda: ZooKeeperRegisters(store).read(REGISTER),
                "acceptor": lambda: ZooKeeperAcceptor(store).read_info(deadline_ms=DEADLINE_MS),
                "members": lambda: ZooKeeperMemberStore(store).heartbeat(
                    "ring", None, known_epoch=0, deadline_ms=DEADLINE_MS
                ),
            },
            "NoAuth",
        )

    assert counter("stock").get() == 41


def test_denied_write_fails_at_once(server, root, store):
    calls = writes(store)
    del calls["member"]
    for write in calls.values():
        write()
    calls["register"] = lambda: ZooKeeperRegisters(store).forget_before(2)

    with restricted(server, root, read=True):
        assert_denied(writes(store) | calls, "NoAuth")


def test_root_that_cannot_be_created_fails_at_once(server, store):
    with restricted(server, "/", recursive=False, read=True):
        assert_denied(writes(store), "NoAuth")
        assert not zookeeper_rabbitmq.probe("zookeeper", "zookeeper").answered


def test_store_works_below_an_ancestor_with_a_restrictive_acl(server, root, store):
    with server.client() as client:
        client.create(root)

    with restricted(server, "/", recursive=False):
        assert zookeeper_rabbitmq.probe("zookeeper", "zookeeper").answered
        for write in writes(store).values():
            write()
        assert counter("stock").get() == 41


def test_exceeded_quota_fails_at_once(server, root, store):
    counter("stock").add(1)
    with server.client() as client:
        quota = f"/zookeeper/quota{root}"
        limits = b"count=-1,bytes=-1=;byteHardLimit=-1;countHardLimit=1"
        client.create(f"{quota}/zookeeper_limits", limits, makepath=True)
        client.create(f"{quota}/zookeeper_stats", b"count=0,bytes=0")

    assert_denied(writes(store), "QuotaExceeded")
    assert counter("stock").get() == 1
    assert "QuotaExceeded" in zookeeper_rabbitmq.probe("zookeeper", "zookeeper").detail


def test_denial_beside_an_applied_commit_is_not_reported_as_nothing_applied(server, root, store):
    store.execute(Multi((Create(path=root), Create(path=f"{root}/closed"))))

    with restricted(server, f"{root}/closed"), pytest.raises(OutcomeUnknown, match="NoAuth"):
        store.execute(*(Multi((Create(path=f"{root}/{name}"),)) for name in ("open", "closed/a")))


@pytest.mark.parametrize("lacking", ["read", "write", "create", "delete"])
def test_doctor_names_the_node_that_lacks_a_permission(server, root, store, lacking):
    counter("stock").add(41)
    path = f"{root}/concord/counters/stock"
    permissions = {name: name != lacking for name in ("read", "write", "create", "delete")}
    with server.client() as client:
        before = client.get(path)
        assert zookeeper_rabbitmq.probe("zookeeper", "zookeeper").answered
        assert client.get(path) == before

    with restricted(server, path, recursive=False, **permissions):
        probe = zookeeper_rabbitmq.probe("zookeeper", "zookeeper")

    assert not probe.answered
    assert f"NoAuth for {path}" in probe.detail


def test_register_call_ends_at_its_deadline_when_its_floor_keeps_changing(store, monkeypatch):
    registers = ZooKeeperRegisters(store)
    registers.decide(REGISTER, "commit")
    monkeypatch.setattr(registers, "floor", lambda _ask: (0, 99))

    with pytest.raises((StoreUnavailable, OutcomeUnknown)):
        registers.read(REGISTER, deadline_ms=200)
