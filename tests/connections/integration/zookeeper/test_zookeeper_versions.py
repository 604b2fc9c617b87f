"""A node's version is a 32-bit number: it turns negative, and passes -1, which means "any"."""

import struct
import zlib

import pytest

from coordination import lock
from coordination.connections.zookeeper.requests import CheckVersion, GetData, Multi, SetData
from coordination.connections.zookeeper.store import ZooKeeperStore
from coordination.consensus.core.messages import PrepareRequest
from coordination.consensus.core.types import (
    BallotNumber,
    PromiseReply,
    QuorumView,
    Register,
    RequestStamp,
)
from coordination.consensus.stores.zookeeper.acceptor import ZooKeeperAcceptor
from coordination.counters.core.types import CounterChange, CounterOperation, CounterRules
from coordination.counters.stores.zookeeper.store import ZooKeeperCounterStore
from coordination.locks.core.types import Resource, ResourceKind
from coordination.locks.stores.zookeeper.paths import LockPaths
from tests.support.connections.own_zookeeper import OwnZooKeeper
from tests.support.locks.zookeeper_store import close_for_good

VERSIONS = (2**31 - 2, -3)
OLD_LOCK = LockPaths("/old").name(Resource(ResourceKind.LOCK, "busy"))
DEADLINE_MS = 20_000
REGISTER = Register(name="outcome", period=1)
VIEW = QuorumView(1, ())


def connect(server, version):
    options = {"deadline_ms": DEADLINE_MS, "connect_ms": DEADLINE_MS}
    return ZooKeeperStore("zookeeper", f"{server.hosts}/v{version}", options=options)


def add(store, call):
    counter = ZooKeeperCounterStore(store, node="test").cell(CounterRules("orders"))
    return counter.change(CounterChange(CounterOperation.ADD, f"call-{call}", 1)).value


def prepare(acceptor, number):
    request = PrepareRequest(REGISTER, BallotNumber(number, "test"))
    (reply,) = acceptor.request(RequestStamp("first", 1), [request], deadline_ms=DEADLINE_MS)
    return reply


def descendants(client, path):
    children = [f"{path}/{name}" for name in client.get_children(path)]
    return [path, *(each for child in children for each in descendants(client, child))]


def set_versions(server, versions):
    """Edit the data and child versions of nodes in the newest snapshot of a stopped server."""
    snapshots = (server.folder / "data" / "version-2").glob("snapshot.*")
    file = max(snapshots, key=lambda each: int(each.suffix[1:], 16))
    data = bytearray(file.read_bytes())
    checksums = [
        at
        for at in range(len(data))
        if data.startswith(b"\0\0\0\1/", at + 8)
        and data.startswith(struct.pack(">q", zlib.adler32(data[:at])), at)
    ]
    for path, version in versions.items():
        name = struct.pack(">i", len(path)) + path.encode()
        at = data.index(name) + len(name)
        # The node's data is followed by its ACL's number, two zxids and two times.
        at += 4 + max(0, *struct.unpack_from(">i", data, at)) + 5 * 8
        struct.pack_into(f">{len(version)}i", data, at, *version)
    for at in checksums:
        struct.pack_into(">q", data, at, zlib.adler32(data[:at]))
    file.write_bytes(data)


@pytest.fixture(scope="module")
def server(zookeeper_installed, tmp_path_factory):
    """Yield a server on which all nodes below `/v<version>` have that version."""
    server = OwnZooKeeper(tmp_path_factory.mktemp("aged"))
    server.start()
    try:
        for version in VERSIONS:
            store = connect(server, version)
            add(store, 0)
            acceptor = ZooKeeperAcceptor(store)
            acceptor.initialize("first", VIEW, deadline_ms=DEADLINE_MS)
            prepare(acceptor, 1)
            close_for_good(store)
        with server.client() as client:
            versions = {path: [v] for v in VERSIONS for path in descendants(client, f"/v{v}")}
            client.ensure_path(OLD_LOCK)
            versions[OLD_LOCK] = [2**31 - 2, 2**31 - 2]
        server.kill()
        server.start()  # which writes a snapshot
        server.kill()
        set_versions(server, versions)
        server.start()
        yield server
    finally:
        server.kill()


@pytest.fixture(params=VERSIONS)
def store(server, request):
    store = connect(server, request.param)
    yield store
    close_for_good(store)


@pytest.mark.cases(ci=1)
def test_counter_keeps_counting(store):
    assert [add(store, call) for call in range(1, 6)] == [2, 3, 4, 5, 6]


@pytest.mark.cases(ci=1)
def test_acceptor_keeps_its_promises(store):
    acceptor = ZooKeeperAcceptor(store)
    for number in range(2, 7):
        assert isinstance(prepare(acceptor, number), PromiseReply)
        assert not isinstance(prepare(ZooKeeperAcceptor(store), number - 1), PromiseReply)


@pytest.mark.cases(ci=1)
def test_only_one_write_succeeds_at_each_version(store):
    for _ in range(5):
        ((_, stat),) = store.execute(GetData(store.root))
        steps = (SetData(store.root, b"", stat.version), SetData(f"{store.root}/concord", b""))
        (failed_later,) = store.execute(Multi((*steps, CheckVersion(store.root, 77))))
        first, second = store.execute(Multi(steps), Multi(steps))

        assert failed_later.index == 2
        assert [each.mzxid > stat.mzxid for each in first] == [True, True]
        assert (second.error_code, second.index) == ("BadVersion", 0)


def test_lock_restarts_its_sequence_numbers_before_they_run_out(server, use):
    use(f"{server.hosts}/old")
    with server.client() as client, lock("busy"):
        (holder,) = client.get_children(OLD_LOCK)

    assert holder.endswith("-0000000000")
