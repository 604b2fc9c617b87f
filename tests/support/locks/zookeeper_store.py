"""A lock store in a private ZooKeeper, and helpers that inspect it from another client."""

import secrets
import subprocess
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import NoReturn

import pytest
from kazoo.client import KazooClient
from kazoo.exceptions import NoNodeError
from pytest_django import Settings

from coordination import registry
from coordination.connections.zookeeper.store import ZooKeeperStore
from coordination.exceptions import OutcomeUnknown, StoreUnavailable
from coordination.locks.core.types import ResourceKind
from coordination.locks.stores.backends import lock_store
from coordination.locks.stores.zookeeper.store import ZooKeeperLocks
from tests.support.connections.own_zookeeper import OwnZooKeeper
from tests.support.deadlines import GENEROUS_S, short_deadline
from tests.support.waiting import until

SESSION_S = 2.0
"""A session short enough for a test to wait until it expires."""


def close_for_good(store: ZooKeeperStore) -> None:
    """Close a store and stop it from reconnecting.

    A closed store reconnects on its next call. A deadlock scan that is still running at teardown
    would open a client that nothing closes, and that retries forever once the server is gone.
    """

    def refuse(*_args: object, **_kwargs: object) -> NoReturn:
        raise StoreUnavailable("The test has closed this store.", store=store.alias)

    vars(store)["_connected_client"] = refuse
    store.close()


@pytest.fixture
def use(settings: Settings) -> Iterator[Callable[..., ZooKeeperLocks]]:
    """Return a function that configures a ZooKeeper location as the lock store."""
    stores: list[ZooKeeperStore] = []

    def use(
        location: str, *, deadline_s: float = GENEROUS_S, session_s: float = GENEROUS_S
    ) -> ZooKeeperLocks:
        options = {"DEADLINE": deadline_s, "CONNECT": deadline_s, "SESSION": session_s}
        store = {"BACKEND": "zookeeper", "LOCATION": location, "OPTIONS": options}
        settings.COORDINATION = {
            "NODE": "test",
            "STORES": {"zookeeper": store},
            "DEFAULT": "zookeeper",
        }
        locks = lock_store("zookeeper")
        assert isinstance(locks, ZooKeeperLocks)
        stores.append(registry.zookeeper_store("zookeeper"))
        return locks

    yield use
    for store in stores:
        close_for_good(store)


@pytest.fixture
def threads() -> Iterator[ThreadPoolExecutor]:
    with ThreadPoolExecutor(8) as pool:
        yield pool


@pytest.fixture
def root() -> str:
    """Return a unique root node."""
    return f"/test-{secrets.token_hex(4)}"


@pytest.fixture
def own(
    own_zookeeper: OwnZooKeeper, use: Callable[..., ZooKeeperLocks], root: str
) -> ZooKeeperLocks:
    """Return a lock store under this test's root node."""
    locks = use(f"{own_zookeeper.hosts}{root}")
    wait_until_initialized(locks)
    return locks


def wait_until_initialized(locks: ZooKeeperLocks) -> None:
    """Connect and create the store's nodes, which takes a while on a server that just started."""
    until(lambda: [locks.raise_tokens(0)], retry_on=(StoreUnavailable, OutcomeUnknown))


@contextmanager
def frozen(server: OwnZooKeeper) -> Iterator[None]:
    server.freeze()
    try:
        yield
    finally:
        server.thaw()


@contextmanager
def timing_out(server: OwnZooKeeper, locks: ZooKeeperLocks) -> Iterator[None]:
    """Freeze the server, and shorten the store's deadline meanwhile."""
    with short_deadline(locks, registry.zookeeper_store("zookeeper")), frozen(server):
        yield


def client_of(alias: str = "zookeeper") -> KazooClient:
    """Return this process's kazoo client."""
    life = registry.zookeeper_store(alias)._client
    assert life is not None
    return life.client


def end_session(server: OwnZooKeeper) -> None:
    """Expire this process's session, and wait until it has a new one."""
    store = registry.zookeeper_store("zookeeper")
    session, password = client_of().client_id
    server.end_session(session, password)
    until(lambda: store.session not in (None, session))


def claims(
    server: OwnZooKeeper, root: str, name: str, kind: ResourceKind = ResourceKind.LOCK
) -> list[str]:
    """Return the nodes of a lock's holders and waiters, as read by another client."""
    with server.client() as client:
        try:
            return client.get_children(f"{root}/concord/{kind}/{name}")
        except NoNodeError:
            return []


def names(server: OwnZooKeeper, root: str) -> list[str]:
    with server.client() as client:
        return client.get_children(f"{root}/concord/lock")


PROCESS = """
import os, sys
os.environ["DJANGO_SETTINGS_MODULE"] = "config.settings"
import django
from django.conf import settings
django.setup()
location, what = sys.argv[1:]
store = {"BACKEND": "zookeeper", "LOCATION": location, "OPTIONS": {"SESSION": 2}}
settings.COORDINATION = {"NODE": "other", "STORES": {"zookeeper": store}, "DEFAULT": "zookeeper"}
from coordination import lock
one = lock("a", ttl=60, wait=60)
if what == "hold":
    one.acquire()
    print("ready", flush=True)
    sys.stdin.read()
else:
    print("ready", flush=True)
    one.acquire()
    print("granted", flush=True)
    sys.stdin.read()
"""


@contextmanager
def other_process(location: str, what: str) -> Iterator[subprocess.Popen[str]]:
    """Start a process that holds or waits for the lock `a`."""
    process = subprocess.Popen(
        [sys.executable, "-c", PROCESS, location, what],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    )
    assert process.stdout is not None
    try:
        assert process.stdout.readline() == "ready\n"
        yield process
    finally:
        process.kill()
        process.wait()
        for end in (process.stdin, process.stdout):
            assert end is not None
            end.close()
