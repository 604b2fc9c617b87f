"""What an isolated test leaves running never writes to the development data on ZooKeeper."""

from coordination import lock, registry
from coordination.connections.zookeeper.requests import GetChildren
from coordination.testing.isolation import isolated_servers
from tests.support.locks.zookeeper_store import root, use
from tests.support.waiting import BEFORE_EXPIRY_S, until

__all__ = ["root", "use"]


def test_lock_that_a_test_left_is_not_renewed_outside_its_namespace(use, root, zookeeper_hosts):
    use(f"{zookeeper_hosts}{root}", deadline_s=10, session_s=20)
    store = registry.zookeeper_store("zookeeper")
    with isolated_servers():
        grant = lock("left", ttl=3).acquire()

    # The end of the session marks the grant as lost. Without that, its first renewal would.
    until(lambda: grant.lost is not None, within_s=BEFORE_EXPIRY_S)

    ((names, _),) = store.execute(GetChildren(root))
    assert names == []
