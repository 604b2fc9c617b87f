"""Reserving, applying and releasing capacity each take effect once, despite lost replies and server
failures.
"""

from collections.abc import Callable, Iterator
from typing import Any

import pytest
from django.conf import settings as django_settings
from pytest_django import Settings

from coordination import registry
from coordination.counters.core.types import CounterRules
from coordination.counters.stores.backends import counter_holds, counter_store
from coordination.exceptions import CoordinationError
from coordination.kernel.capacity_holds import HoldState
from coordination.queues.core.types import Declaration, OutgoingMessage
from coordination.queues.stores.backends import queue_holds, queue_store
from coordination.transactions.core.types import ActualOutcome, Outcome, Vote
from coordination.transactions.errors import InDoubt
from tests.support.connections.losing_proxy import LosingProxy as AnyProxy
from tests.support.connections.own_redis import OwnRedis
from tests.support.connections.own_zookeeper import LosingProxy, OwnZooKeeper
from tests.support.connections.rabbitmq_node import Node
from tests.support.databases import ALIASES
from tests.support.deadlines import short_deadline
from tests.support.transactions.effects import Added, Effect, Published, finish, prepare, prepared

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

BRANCH = "cc:holds:1"
KINDS = [Added, Published]


@pytest.fixture
def use(settings: Settings) -> Callable[..., None]:
    """Provide a function that adds a store to the settings."""

    def use(alias: str, location: str, *, deadline_s: float = 5) -> None:
        made = {"BACKEND": alias, "LOCATION": location, "OPTIONS": {"DEADLINE": deadline_s}}
        stores = django_settings.COORDINATION["STORES"]
        settings.COORDINATION = django_settings.COORDINATION | {"STORES": stores | {alias: made}}

    return use


@pytest.fixture
def proxy(own_redis: OwnRedis, use: Callable[..., None]) -> Iterator[AnyProxy]:
    """Provide a proxy to Redis that can lose the reply to a command that has run."""
    use("redis", own_redis.url)
    for each in KINDS:
        # Load the scripts first, so that a lost reply is never a NOSCRIPT error.
        effect = each(using="redis")
        finish(prepared(effect.work()), Outcome.COMMITTED)
        finish(effect.work(), Outcome.ABORTED)
    with AnyProxy(own_redis.port) as through:
        use("redis", through.url)
        yield through
        use("redis", own_redis.url)


def steps_of(effect: Effect) -> dict[str, Callable[..., HoldState | None]]:
    """Return the operations that reserve, apply and release capacity in the counter's or queue's
    store.
    """
    if isinstance(effect, Added):
        holds = counter_holds(effect.using)
        assert holds is not None
        rules = CounterRules(effect.name, maximum=effect.room)
        return {
            "hold": lambda left_ms: holds.hold(rules, 1, branch=BRANCH, remaining_ms=left_ms),
            "apply": lambda: holds.apply(rules, 1, branch=BRANCH),
            "cancel": lambda: holds.cancel(rules, branch=BRANCH),
            "forget": lambda: holds.forget(rules, branch=BRANCH),
        }
    assert isinstance(effect, Published)
    kept = queue_holds(effect.using)
    assert kept is not None
    declared, batch = effect.queue.declared, [OutgoingMessage(id="aaaa", body="1", headers="{}")]
    return {
        "hold": lambda left_ms: kept.hold(declared, batch, branch=BRANCH, remaining_ms=left_ms),
        "apply": lambda: kept.apply(declared, batch, branch=BRANCH),
        "cancel": lambda: kept.cancel(declared, batch, branch=BRANCH),
        "forget": lambda: kept.forget(declared, branch=BRANCH),
    }


def losing(lose: Callable[[], Any]) -> Callable[[], int]:
    """Return a `remaining_ms` callback that also makes the proxy drop the reservation's reply."""
    left = [lose]

    def left_ms() -> int:
        while left:
            left.pop()()
        return 9_000

    return left_ms


@pytest.mark.parametrize("kind", KINDS)
def test_steps_in_redis_whose_replies_were_lost_take_effect_once(
    proxy: AnyProxy, kind: type[Effect]
) -> None:
    effect = kind(using="redis")
    step = steps_of(effect)

    assert step["hold"](losing(proxy.lose)) is HoldState.HELD
    proxy.lose()
    assert step["apply"]() is HoldState.APPLIED
    proxy.lose()
    step["forget"]()
    proxy.lose()
    assert step["cancel"]() is HoldState.APPLIED

    assert proxy.lost == 4
    assert effect.seen() == 1


@pytest.mark.parametrize("kind", KINDS)
def test_redis_cancel_with_a_lost_reply_releases_once(proxy: AnyProxy, kind: type[Effect]) -> None:
    effect = kind(using="redis", room=1)
    step = steps_of(effect)

    step["hold"](lambda: 9_000)
    proxy.lose()
    assert step["cancel"]() is HoldState.CANCELLED
    assert step["hold"](lambda: 9_000) is HoldState.CANCELLED

    assert proxy.lost == 1
    effect.do()
    assert effect.seen() == 1


def test_steps_in_zookeeper_whose_replies_were_lost_take_effect_once(
    own_zookeeper: OwnZooKeeper, use: Callable[..., None], root: str
) -> None:
    with LosingProxy(own_zookeeper.port) as proxy:
        use("zookeeper", f"{proxy.hosts}{root}", deadline_s=10)
        effect = Added(using="zookeeper", room=1)
        step = steps_of(effect)

        assert step["hold"](losing(proxy.lose_next)) is HoldState.HELD
        assert proxy.lost.is_set()
        proxy.lose_next()
        assert step["apply"]() is HoldState.APPLIED
        assert proxy.lost.is_set()
        proxy.lose_next()
        step["forget"]()
        assert proxy.lost.is_set()

        assert effect.seen() == 1
        assert step["hold"](lambda: 9_000) is HoldState.APPLIED
        assert step["cancel"]() is HoldState.APPLIED
        registry.zookeeper_store("zookeeper").close()


def test_rabbitmq_commit_with_a_lost_confirm_delivers_once(
    node: Node, configured: Callable[..., None]
) -> None:
    with AnyProxy(node.port) as proxy:
        configured(node.through(proxy.port))
        published = Published(using="rabbitmq")
        work = prepared(published.work(units=3))

        proxy.lose()
        ended = finish(work, Outcome.COMMITTED)
        taken = published.queue.reserve(10, wait=10)
        while more := published.queue.reserve(10, wait=1):
            taken += more

        assert (proxy.lost, ended.actual) == (1, ActualOutcome.COMMITTED)
        # The message may be in the queue twice; once one copy is acked, the other is dropped.
        assert sorted({each.body["n"] for each in taken}) == [0, 1, 2]


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("kind", KINDS)
def test_frozen_server_causes_a_timely_no_vote_and_leaves_no_reservation(
    own_redis: OwnRedis, use: Callable[..., None], kind: type[Effect]
) -> None:
    use("redis", own_redis.url)
    effect = kind(using="redis", room=1)
    effect.seen()  # this caches the queue's declaration
    step, work = steps_of(effect), effect.work()

    with short_deadline(
        registry.redis_store("redis"), queue_store("redis"), counter_store("redis")
    ):
        with pytest.raises(CoordinationError):
            step["hold"](losing(own_redis.freeze))
        ballot = prepare(work)
        with pytest.raises(InDoubt):
            finish(work, Outcome.ABORTED)
    own_redis.thaw()
    ended = finish(work, Outcome.ABORTED)
    step["cancel"]()

    assert (ballot.vote, ended.actual) == (Vote.NO, ActualOutcome.ABORTED)
    effect.do()
    assert effect.seen() == 1


@pytest.mark.parametrize("kind", KINDS)
def test_unreachable_server_only_delays_the_commit(
    own_redis: OwnRedis, use: Callable[..., None], kind: type[Effect], tmp_path: Any
) -> None:
    own_redis.kill()
    own_redis._options = ("--appendonly", "yes", "--appendfsync", "always")
    own_redis.start()
    use("redis", own_redis.url)
    effect = kind(using="redis")
    work = prepared(effect.work())

    own_redis.kill()
    with pytest.raises(InDoubt):
        finish(work, Outcome.COMMITTED)
    own_redis.start()

    assert finish(work, Outcome.COMMITTED).actual is ActualOutcome.COMMITTED
    assert effect.seen() == 1


def test_cancel_does_not_fetch_the_declaration(own_redis: OwnRedis, use: Any) -> None:
    use("redis", own_redis.url)
    published = Published(using="redis")

    finish(published.work(), Outcome.ABORTED)

    kept = queue_holds("redis")
    assert kept is not None
    assert own_redis.client().keys("*config*") == []
    assert isinstance(published.queue.declared, Declaration)
