"""When key owners are killed or frozen, no write is lost and no old value returns."""

import os
import signal
import time
import uuid
from pathlib import Path

import pytest

from coordination.caches.client import notification_listener
from tests.support.caches.cache_nodes import newest
from tests.support.caches.owner_agents import (
    CallLog,
    MigratingCacheSettings,
    ValueModel,
    arm_signal,
    contention_work,
    histories,
    start,
)
from tests.support.linearizability.checker import Linearizable, check
from tests.support.waiting import pass_time, until


@pytest.fixture
def cache() -> MigratingCacheSettings:
    return MigratingCacheSettings(
        f"{os.environ['REDIS_URL'].rsplit('/', 1)[0]}/2", f"test-{uuid.uuid4().hex[:12]}"
    )


def test_killed_owner_loses_nothing_and_is_replaced(
    cache: MigratingCacheSettings, tmp_path: Path
) -> None:
    def work(record: CallLog) -> None:
        owner = cache.open()
        for number in range(1_000_000):
            owner.set("key", number)
            record(number)

    owner = start(tmp_path / "owner", work)
    until(lambda: len(owner.records()) > 100, "it writes")
    os.kill(owner.pid, signal.SIGKILL)
    assert owner.wait() == -signal.SIGKILL

    successor = cache.open()
    with successor.reading("linearizable"):
        assert successor.get("key") - owner.records()[-1][0] in (0, 1)
    successor.set("key", "heir")
    assert successor.owner("key") == successor.node
    successor.tiers.close()


def test_owner_can_die_while_releasing_a_key(cache: MigratingCacheSettings, tmp_path: Path) -> None:
    def work(record: CallLog) -> None:
        owner = cache.open()
        owner.set("key", [1])
        record(owner.owner("key") == owner.node)
        pass_time(60)

    arm_signal(tmp_path / "owner", "cache.owner.recalled", signal.SIGKILL)
    owner = start(tmp_path / "owner", work)
    until(lambda: owner.records() == [[True]], "it owns the key")
    successor = cache.open()

    assert successor.migrate("key", successor.node) is True

    assert owner.wait() == -signal.SIGKILL
    assert successor.owner("key") == successor.node
    with successor.reading("linearizable"):
        assert successor.get("key") == [1]
    successor.tiers.close()


def test_resumed_owner_cannot_write_with_its_old_epoch(
    cache: MigratingCacheSettings, tmp_path: Path
) -> None:
    """The owner freezes just before it sends a write, and another node takes the key."""

    def work(record: CallLog) -> None:
        owner = cache.open()
        owner.set("key", "first")
        (name,) = [name for name in owner.tiers.ownership.tracked_keys if name.endswith(b":key")]
        line = owner.tiers.ownership.tracked_keys[name]
        arm_signal(tmp_path / "owner", "cache.owner.asks", signal.SIGSTOP)
        owner.set("key", "late")
        record(owner.tiers.ownership.tracked_keys.get(name) is line)

    owner = start(tmp_path / "owner", work)
    until(owner.is_stopped, "it is frozen")
    successor = cache.open()
    successor.set("key", "second")
    assert successor.owner("key") == successor.node

    owner.resume()
    assert owner.wait() == 0

    assert owner.records() == [[False]]
    with successor.reading("linearizable"):
        assert successor.get("key") == "late"
    successor.tiers.close()


def test_resumed_owner_does_not_read_its_old_copy(
    cache: MigratingCacheSettings, tmp_path: Path
) -> None:
    def work(record: CallLog) -> None:
        owner = cache.open()
        owner.set("key", "first")
        with owner.reading("linearizable"):
            record(owner.get("key"))
            os.kill(os.getpid(), signal.SIGSTOP)
            record(owner.get("key"))

    owner = start(tmp_path / "owner", work)
    until(owner.is_stopped, "it is frozen")
    successor = cache.open()
    successor.set("key", "second")

    owner.resume()
    assert owner.wait() == 0

    assert owner.records() == [["first"], ["second"]]
    successor.tiers.close()


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("idle_s", [notification_listener.IDLE_S, 0.2])
def test_node_drained_while_frozen_owns_nothing_when_resumed(
    cache: MigratingCacheSettings, tmp_path: Path, idle_s: float
) -> None:
    """The drain takes effect even if the node was frozen so long that it skips its queued
    messages.
    """

    def work(record: CallLog) -> None:
        owner = cache.open()
        owner.set("key", "first")
        record(owner.node)
        notification_listener.IDLE_S = idle_s
        os.kill(os.getpid(), signal.SIGSTOP)
        went_on_at = time.monotonic()
        owner.set("key", "second")
        until(lambda: owner.get("key") and owner.tiers.near.fresh_at > went_on_at, "it hears")
        until(lambda: owner.tiers.ownership.is_drained, "it knows")
        owner.set("key", "third")
        record(owner.owner("key"), owner.node in owner.nodes())

    frozen = start(tmp_path / "owner", work)
    until(lambda: frozen.is_stopped() and bool(frozen.records()), "it is frozen")
    other = cache.open()
    other.drain(frozen.records()[0][0])
    assert other.nodes() == [other.node]

    frozen.resume()
    assert frozen.wait() == 0

    assert frozen.records()[1:] == [[None, False]]
    assert newest(other, "key") == "third"
    other.tiers.close()


def test_drain_completes_if_the_node_is_killed(
    cache: MigratingCacheSettings, tmp_path: Path
) -> None:
    def work(record: CallLog) -> None:
        owner = cache.open()
        record(owner.node)
        pass_time(60)

    arm_signal(tmp_path / "owner", "cache.owner.drained", signal.SIGKILL)
    owner = start(tmp_path / "owner", work)
    until(lambda: bool(owner.records()), "it is a node")
    other = cache.open()

    other.drain(owner.records()[0][0])

    assert owner.wait() == -signal.SIGKILL
    assert other.nodes() == [other.node]
    other.tiers.close()


def test_reads_and_writes_are_linearizable(cache: MigratingCacheSettings, tmp_path: Path) -> None:
    """One node is frozen for longer than its lease, one is killed, and one is drained."""
    keys = [f"key-{number}" for number in range(6)]
    # On a busy machine, the faults may take longer than the seconds.
    work = contention_work(cache, keys, seconds=4, until_exists=tmp_path / "done")
    agents = [start(tmp_path / f"agent-{number}", work) for number in range(4)]
    until(lambda: all(len(agent.records()) > 50 for agent in agents), "all take part")

    os.kill(agents[0].pid, signal.SIGSTOP)
    other = cache.open()
    (drained,) = [node for node in other.nodes() if f":{agents[2].pid}:" in node]
    other.drain(drained)
    pass_time(1)
    assert drained not in other.nodes()
    other.tiers.close()
    agents[0].resume()
    os.kill(agents[1].pid, signal.SIGKILL)
    (tmp_path / "done").touch()
    assert [agent.wait() for agent in agents] == [0, -signal.SIGKILL, 0, 0]

    found = histories(agents)
    assert sum(map(len, found.values())) > 500
    verdicts = {key: check(history, ValueModel()) for key, history in found.items()}
    assert [each for each in verdicts.items() if not isinstance(each[1], Linearizable)] == []
