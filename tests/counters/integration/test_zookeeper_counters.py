"""Counters in ZooKeeper when the reply, the connection or the server fails."""

import secrets
import time
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from pytest_django import Settings

from coordination import counter, registry
from coordination.counters.stores.zookeeper import store
from coordination.exceptions import BoundExceeded, OutcomeUnknown, StoreUnavailable
from tests.support.connections.own_zookeeper import LosingProxy, OwnZooKeeper
from tests.support.counters.counter_operations import VERBS
from tests.support.deadlines import GENEROUS_S, SHORT_S, within
from tests.support.threads import at_once
from tests.support.waiting import until


@pytest.fixture
def use(settings: Settings) -> Iterator[Callable[..., None]]:
    """Configure a ZooKeeper server as the counter store."""

    def use(location: str, *, deadline_s: float = GENEROUS_S, op_id_ttl_s: float = 86_400) -> None:
        options = {"DEADLINE": deadline_s, "CONNECT": deadline_s, "SESSION": GENEROUS_S}
        made = {"BACKEND": "zookeeper", "LOCATION": location, "OPTIONS": options}
        settings.COORDINATION = {
            "NODE": "test",
            "STORES": {"zookeeper": made},
            "DEFAULT": "zookeeper",
            "OP_ID_TTL": op_id_ttl_s,
        }

    yield use
    registry.zookeeper_store("zookeeper").close()


@pytest.fixture
def own(own_zookeeper: OwnZooKeeper, use: Callable[..., None], root: str) -> OwnZooKeeper:
    use(f"{own_zookeeper.hosts}{root}", deadline_s=5)
    return own_zookeeper


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("verb", VERBS)
def test_change_with_a_lost_reply_is_applied_once(
    own_zookeeper: OwnZooKeeper, use: Callable[..., None], root: str, verb: str
) -> None:
    call, answer, after = VERBS[verb]
    with LosingProxy(own_zookeeper.port) as proxy:
        use(f"{proxy.hosts}{root}", deadline_s=10)
        c = counter("a")
        c.set(10)

        proxy.lose_next()
        assert call(c) == answer

        assert proxy.lost.is_set()
        assert c.read() == after
        assert len(c.history()) == after[1]
        registry.zookeeper_store("zookeeper").close()


def test_first_change_with_a_lost_reply_is_applied_once(
    own_zookeeper: OwnZooKeeper, use: Callable[..., None], root: str
) -> None:
    with LosingProxy(own_zookeeper.port) as proxy:
        use(f"{proxy.hosts}{root}", deadline_s=10)
        counter("other").add(1)

        proxy.lose_next()
        assert counter("a", initial=5).add(1) == 6

        assert proxy.lost.is_set()
        assert counter("a").read() == (6, 1)
        registry.zookeeper_store("zookeeper").close()


def test_concurrent_adds_with_lost_replies_count_once(
    own_zookeeper: OwnZooKeeper, use: Callable[..., None], root: str
) -> None:
    with LosingProxy(own_zookeeper.port) as proxy:
        use(f"{proxy.hosts}{root}", deadline_s=20)
        c = counter("a")
        c.add(0)

        def losing() -> int:
            for _ in range(5):
                proxy.lose_next()
                c.add(1)
            return 5

        def adding() -> int:
            for _ in range(10):
                c.add(1)
            return 10

        assert sum(at_once(losing, adding, adding)) == 25
        assert c.read() == (25, 26)
        registry.zookeeper_store("zookeeper").close()


def test_old_value_is_not_checked_against_new_bounds(
    zookeeper_store: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    name = secrets.token_hex(6)
    counter(name, using=zookeeper_store, minimum=-10).set(0)
    execute = store.CounterCall._execute

    def write_before_the_last_read(call: store.CounterCall, *requests: Any) -> list[Any]:
        monkeypatch.undo()
        replies = execute(call, *requests[:-1])
        counter(name, using=zookeeper_store, minimum=0).set(100)
        return replies + execute(call, requests[-1])

    monkeypatch.setattr(store.CounterCall, "_execute", write_before_the_last_read)

    assert counter(name, using=zookeeper_store).add(-5) == 95


@pytest.mark.usefixtures("own")
def test_values_and_results_survive_a_restart(own_zookeeper: OwnZooKeeper) -> None:
    c = counter("a", minimum=0)
    c.add(5, op_id="five")
    with pytest.raises(BoundExceeded):
        c.add(-9, op_id="nine")
    own_zookeeper.kill()
    own_zookeeper.start()
    until(lambda: _answers(c.get))

    assert c.add(5, op_id="five") == 5
    with pytest.raises(BoundExceeded):
        c.add(-9, op_id="nine")
    assert c.add(1) == 6


@pytest.mark.alone
def test_a_frozen_server_is_an_error_within_the_deadline(
    own_zookeeper: OwnZooKeeper, use: Callable[..., None], root: str
) -> None:
    use(f"{own_zookeeper.hosts}{root}", deadline_s=SHORT_S)
    c = counter("a")
    until(lambda: _answers(lambda: c.add(1)))
    own_zookeeper.freeze()
    try:
        for call in (
            c.get,
            lambda: c.add(1),
            lambda: c.add_many([1] * 5),
            lambda: c.set(1),
            c.history,
        ):
            with within(SHORT_S):
                with pytest.raises((OutcomeUnknown, StoreUnavailable)):
                    found = call()
                    # A batch reports an outcome for each change.
                    assert isinstance(found, list)
                    raise found[0]
    finally:
        own_zookeeper.thaw()


def _answers(call: Callable[[], Any]) -> bool:
    try:
        call()
    except OutcomeUnknown, StoreUnavailable:
        return False
    return True


def test_op_ids_are_deleted_after_their_ttl(
    own_zookeeper: OwnZooKeeper, use: Callable[..., None], root: str
) -> None:
    use(f"{own_zookeeper.hosts}{root}", deadline_s=5, op_id_ttl_s=0.3)
    c = counter("a")
    with own_zookeeper.client() as client:
        path = f"{root}/concord/counters/a/o"
        begun = time.monotonic()
        c.add(1, op_id="first")
        while time.monotonic() - begun < 0.25:
            # After a stall, the op id has expired.
            assert c.add(1, op_id="first") == 1 or time.monotonic() - begun > 0.3
        rounds = 0
        while rounds < 2 or len(client.get_children(path)) > 2:
            c.add(1, op_id=secrets.token_hex(4))
            rounds += 1
            assert rounds < 1_000
        until(lambda: c.add(1, op_id=secrets.token_hex(4)) > 0)
        until(
            lambda: (
                c.add(1, op_id=secrets.token_hex(4)) > 0 and "0" not in client.get_children(path)
            )
        )
        assert len(client.get_children(path)) <= 2


def test_deletion_of_op_ids_resumes_after_a_timeout(
    own: OwnZooKeeper, root: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(store, "CLEANUP_EVERY", 3)
    c, path = counter("a"), f"{root}/concord/counters/a/o"
    c.add(1, op_id="live")
    with own.client() as client:
        client.create(f"{path}/-2/left-over", makepath=True)
        c.add_many([1, 1, 1])

        assert client.get_children(path) == ["0"]
    assert c.add(1, op_id="live") == 1


def test_only_the_latest_events_are_retained(
    own: OwnZooKeeper, root: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(store, "EVENTS_KEPT", 5)
    c = counter("a")
    for _ in range(12):
        c.add(1)

    with own.client() as client:
        assert len(client.get_children(f"{root}/concord/counters/a/e")) == 5
    assert [past.version for past in c.history()] == [12, 11, 10, 9, 8]


@pytest.mark.usefixtures("own")
def test_all_concurrent_writers_succeed() -> None:
    c = counter("a")
    at_once(*[lambda: [c.add(1) for _ in range(10)] for _ in range(8)])

    assert c.read() == (80, 80)
