"""Membership when a process or its store is killed or frozen."""

import math
import os
import secrets
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator

import pytest
from django.conf import settings as django_settings
from pytest_django import Settings

from coordination import registry
from coordination.exceptions import OutcomeUnknown, StoreUnavailable
from coordination.membership.api import Membership
from coordination.membership.client.heartbeat_thread import heartbeat_thread
from coordination.membership.ring import Ring
from coordination.membership.stores.redis.store import RedisMemberStore
from tests.support.connections.own_redis import OwnRedis
from tests.support.connections.own_zookeeper import OwnZooKeeper
from tests.support.runtime.forked_child import fork, succeeded
from tests.support.waiting import pass_time, until

LEASE_S = 3


@pytest.fixture(params=["redis", "zookeeper"])
def server(
    request: pytest.FixtureRequest, settings: Settings, monkeypatch: pytest.MonkeyPatch
) -> Iterator[OwnRedis | OwnZooKeeper]:
    """A private store that the test may break, with short leases."""
    monkeypatch.setattr(RedisMemberStore, "lease_ms", LEASE_S * 1000)
    own: OwnRedis | OwnZooKeeper = request.getfixturevalue(f"own_{request.param}")
    store: dict[str, object] = {"BACKEND": request.param}
    if isinstance(own, OwnRedis):
        store |= {"LOCATION": own.url}
    else:
        location = f"{own.hosts}/test-{secrets.token_hex(4)}"
        store |= {"LOCATION": location, "OPTIONS": {"SESSION": LEASE_S}}
    settings.COORDINATION = {"NODE": "test", "STORES": {"own": store}, "DEFAULT": "own"}
    settings.COORDINATION |= {"LOCKS": {"TTL": 3 * LEASE_S}}
    yield own
    if request.param == "zookeeper":
        end_zookeeper_session()


def end_zookeeper_session() -> None:
    """Stop the heartbeats first, or the next one would start a session that nothing closes."""
    with heartbeat_thread._thread.mutex:
        heartbeat_thread._registered.clear()
    until(lambda: not heartbeat_thread._thread.is_running)
    registry.zookeeper_store("own").close()


@pytest.fixture
def onlooker(server: object) -> Membership:
    made = Membership("caches")
    made.ring()
    return made


class Process:
    """A forked member that reports `still_member()` on request."""

    def __init__(self, member: str) -> None:
        (asked, ask), (told, tell) = os.pipe(), os.pipe()
        self.pid = fork(lambda: self._take_part(member, asked, tell))
        os.close(asked)
        os.close(tell)
        self._ask, self._told = ask, told
        assert self.still_member()

    def still_member(self) -> bool:
        """Return the child's own view of its membership."""
        os.write(self._ask, b"?")
        return os.read(self._told, 1) == b"y"

    def send(self, number: signal.Signals) -> None:
        os.kill(self.pid, number)

    def end(self) -> None:
        self.send(signal.SIGKILL)
        os.waitpid(self.pid, 0)
        os.close(self._ask)
        os.close(self._told)

    @staticmethod
    def _take_part(member: str, asked: int, tell: int) -> bool:
        membership = Membership("caches")
        membership.join(member)
        while os.read(asked, 1):
            os.write(tell, b"y" if membership.still_member() else b"n")
        return True


@pytest.fixture
def begin(onlooker: Membership) -> Iterator[Callable[[str], Process]]:
    """Start member processes, and kill them at the end."""
    all_: list[Process] = []

    def start(member: str) -> Process:
        all_.append(Process(member))
        return all_[-1]

    yield start
    for process in all_:
        process.end()


@pytest.mark.cases(ci=1)
def test_killed_member_expires_and_live_members_stay(
    onlooker: Membership, begin: Callable[[str], Process]
) -> None:
    rings: list[Ring] = []
    steady = Membership("caches")
    steady.join("steady")
    process = begin("killed")
    onlooker.watch(rings.append)
    until(lambda: set(onlooker.ring().members) == {"killed", "steady"}, "both are seen")

    process.send(signal.SIGKILL)

    until(lambda: set(onlooker.ring().members) == {"steady"}, "it is gone")
    assert onlooker.ring().owner("order:42") == "steady"
    # Both joined at about the same time, so this one's lease must have been renewed.
    assert all("steady" in ring.members for ring in rings)
    assert steady.still_member()
    steady.leave()


@pytest.mark.parametrize("server", ["redis"], indirect=True)
@pytest.mark.parametrize("stalled", ["store", "member"])
def test_connected_member_stays_through_a_stall(server, onlooker, begin, stalled) -> None:
    process = begin("one")
    ring = until(lambda: onlooker.ring().members and onlooker.ring())
    pid = server.process.pid if stalled == "store" else process.pid

    os.kill(pid, signal.SIGSTOP)
    pass_time(LEASE_S + 1)
    os.kill(pid, signal.SIGCONT)

    until(process.still_member)
    assert Membership("caches").ring().epoch == ring.epoch


@pytest.mark.cases(ci=1)
def test_frozen_process_knows_it_is_out_and_rejoins(
    onlooker: Membership, begin: Callable[[str], Process]
) -> None:
    process = begin("one")
    process.send(signal.SIGSTOP)
    until(lambda: not onlooker.ring().members, "it is gone")
    successor = Membership("caches")
    successor.join("one")

    process.send(signal.SIGCONT)

    assert not process.still_member()
    assert successor.still_member()

    successor.leave()
    until(process.still_member, "it takes part again")


@pytest.mark.cases(ci=1)
def test_member_that_cannot_reach_the_store_knows_it_is_out(
    server: OwnRedis | OwnZooKeeper, onlooker: Membership
) -> None:
    member = Membership("caches")
    member.join("one")
    until(lambda: "one" in onlooker.ring().members, "it is seen")

    server.freeze()
    try:
        until(lambda: not member.still_member(), "it trusts its lease no more")
        assert member.ring().owner("order:42") == "one"  # the last known ring
    finally:
        server.thaw()

    until(member.still_member, "it takes part again")
    member.leave()


def test_frozen_store_does_not_affect_memberships_in_another(
    own_redis: OwnRedis, settings: Settings, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(RedisMemberStore, "lease_ms", LEASE_S * 1000)
    stores = {"own": own_redis.url, "sound": os.environ["REDIS_URL"]}
    settings.COORDINATION = {
        "STORES": {name: {"BACKEND": "redis", "LOCATION": url} for name, url in stores.items()},
        "DEFAULT": "own",
    }
    rings = [Membership(f"ring-{number}") for number in range(2 * LEASE_S)]
    assert not any(ring.members() for ring in rings)
    sound = Membership(f"ring-{secrets.token_hex(4)}", using="sound")
    sound.join("me")

    own_redis.freeze()
    for _ in range(2 * LEASE_S * 10):
        pass_time(0.1)
        assert sound.still_member()
    own_redis.thaw()
    sound.leave()


def test_lost_zookeeper_connection_ends_membership_at_once(
    own_zookeeper: OwnZooKeeper, settings: Settings
) -> None:
    store = {"BACKEND": "zookeeper", "LOCATION": own_zookeeper.hosts, "OPTIONS": {"SESSION": 10}}
    settings.COORDINATION = {"NODE": "test", "STORES": {"own": store}, "DEFAULT": "own"}
    member = Membership("caches")
    member.join("one")

    own_zookeeper.kill()
    try:
        member._lease = (member._lease[0], math.inf)  # so that the clock cannot end it
        until(lambda: not member.still_member(), "it hears of it")
    finally:
        own_zookeeper.start()

    until(member.still_member, "it takes part again")
    member.leave()
    end_zookeeper_session()


@pytest.mark.cases(ci=1)
def test_leave_during_an_outage_is_retried(
    server: OwnRedis | OwnZooKeeper, onlooker: Membership
) -> None:
    member = Membership("caches")
    member.join("one")
    until(lambda: "one" in onlooker.ring().members, "it is seen")

    server.freeze()
    try:
        with pytest.raises((OutcomeUnknown, StoreUnavailable)):
            member.leave()
    finally:
        server.thaw()

    assert not member.still_member()
    # The lease alone would not remove it: in ZooKeeper, the process's session is still alive.
    until(lambda: not onlooker.ring().members, "it is gone")


def test_dead_member_expires_after_the_clock_is_set_back(
    own_redis: OwnRedis, settings: Settings
) -> None:
    store = {"BACKEND": "redis", "LOCATION": own_redis.url}
    settings.COORDINATION = {"NODE": "test", "STORES": {"redis": store}, "DEFAULT": "redis"}
    in_a_day_us = int((time.time() + 86_400) * 1_000_000)
    own_redis.client().hset("concord:{ring-caches}:members", "dead", f"{in_a_day_us} id 1 {{}}")
    own_redis.client().set("concord:{ring-caches}:epoch", in_a_day_us)
    onlooker = Membership("caches")
    assert set(onlooker.ring().members) == {"dead"}

    until(lambda: not onlooker.ring().members, "it is gone")

    assert onlooker.ring().epoch == in_a_day_us + 1


@pytest.mark.cases(ci=1)
def test_restarted_process_takes_over_the_name(
    begin: Callable[[str], Process],
) -> None:
    begin("one").send(signal.SIGKILL)

    again = Membership("caches")
    again.join("one")

    assert again.still_member()
    again.leave()


@pytest.mark.cases(ci=1)
def test_exiting_process_leaves_at_once(server: object, onlooker: Membership) -> None:
    program = (
        "import django; from django.conf import settings;"
        f"settings.configure(COORDINATION={django_settings.COORDINATION!r}); django.setup();"
        "from coordination.membership.api import Membership;"
        "one = Membership('caches'); one.join('one'); assert one.still_member()"
    )
    before = onlooker.ring().epoch

    subprocess.run([sys.executable, "-c", program], check=True)
    onlooker.heartbeat()

    assert onlooker.ring().members == {}
    assert onlooker.ring().epoch > before


def take_part_in_a_child(parent: Membership) -> bool:
    """Return whether the child is not a member, sees its parent, and can join."""
    if parent.still_member() or set(parent.ring().members) != {"parent"}:
        return False
    parent.join("child")
    both = set(parent.ring().members) == {"parent", "child"}
    parent.leave()
    return both


@pytest.mark.cases(ci=1)
def test_forked_child_is_not_a_member_but_can_join(onlooker: Membership) -> None:
    parent = Membership("caches")
    parent.join("parent")

    assert succeeded(fork(lambda: take_part_in_a_child(parent)))
    assert parent.still_member()
    parent.leave()


# This runs in a new process, because Python can crash after such a fork beside another thread.
FORK_AS_UWSGI = """
import ctypes, os, sys
import django
from django.conf import settings

settings.configure(COORDINATION={"STORES": {"redis": sys.argv[1]}, "DEFAULT": "redis"})
django.setup()
from coordination.membership.api import Membership
from coordination.runtime import threads

parent = Membership("caches")
parent.join("parent")
with threads.paused(keep_sessions=True):
    pid = int(ctypes.PyDLL(None).fork())  # not os.fork, which runs the hooks
    if pid == 0:
        print(parent.still_member(), *parent.ring().members)
        parent.join("child")
        print(*sorted(parent.ring().members), flush=True)
        os._exit(0)
os.waitpid(pid, 0)
print(parent.still_member())
"""


def test_child_forked_without_hooks_is_not_a_member(own_redis: OwnRedis) -> None:
    output = subprocess.check_output(
        [sys.executable, "-c", FORK_AS_UWSGI, own_redis.url], text=True
    )

    assert output.splitlines() == ["False parent", "child parent", "True"]
