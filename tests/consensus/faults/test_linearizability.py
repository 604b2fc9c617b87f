"""Concurrent calls on a register are linearizable while servers freeze and lose replies."""

import random
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from math import inf
from threading import Event

import pytest

from coordination.consensus.core.types import Register
from coordination.consensus.stores.paxos.store import PaxosRegisters
from coordination.exceptions import OutcomeUnknown, StoreUnavailable
from tests.support.connections.losing_proxy import LosingProxy
from tests.support.consensus.fixtures import (
    RedisQuorumServers,
)
from tests.support.linearizability.checker import (
    Linearizable,
    NotLinearizable,
    RecordedCall,
    check,
)
from tests.support.linearizability.register_model import EMPTY, NO_RESPONSE, RegisterModel

CALLERS, CALLS, REGISTERS = 5, 5, 16
DEADLINE_MS = 3_000

Elect = Callable[..., PaxosRegisters]


@pytest.fixture
def proxies(servers_of_quorum: RedisQuorumServers) -> Iterator[dict[str, LosingProxy]]:
    with ExitStack() as stack:
        yield {
            alias: stack.enter_context(LosingProxy(server.port))
            for alias, server in servers_of_quorum.servers.items()
        }


def record_call(
    quorum: PaxosRegisters, register: Register, caller: str, value: str | None
) -> RecordedCall | None:
    """Make one call and record it. Return None if it was not applied."""
    began, ended = time.monotonic(), inf
    what = "read" if value is None else f"decide {value}"
    try:
        if value is None:
            answer = quorum.read(register, deadline_ms=DEADLINE_MS) or EMPTY
        else:
            answer = quorum.decide(register, value, deadline_ms=DEADLINE_MS)
        ended = time.monotonic()
    except OutcomeUnknown:
        answer = NO_RESPONSE
    except StoreUnavailable:
        return None
    return RecordedCall(process=caller, what=what, answer=answer, began=began, ended=ended)


def test_concurrent_calls_are_linearizable_under_faults(
    servers_of_quorum: RedisQuorumServers, elect: Elect, proxies: dict[str, LosingProxy]
) -> None:
    seed = random.randrange(2**32)
    print(f"seed {seed}")
    stores: dict[str, dict[str, object]] = {
        alias: {"BACKEND": "redis", "LOCATION": proxy.url} for alias, proxy in proxies.items()
    }
    quorum, over = elect(stores, deadline_s=5), Event()

    def disturb() -> None:
        rng = random.Random(seed)
        while not over.wait(rng.uniform(0, 0.02)):
            proxies[rng.choice(list(proxies))].lose(1)
            victim = servers_of_quorum.servers[rng.choice(list(proxies))]
            if rng.random() < 0.3:
                victim.freeze()
                over.wait(rng.uniform(0, 0.05))
                victim.thaw()

    def call(caller: int, register: Register) -> list[RecordedCall]:
        rng = random.Random(f"{seed} {caller} {register.name}")
        values = [rng.choice([None, "yes", f"w{caller}"]) for _ in range(CALLS)]
        calls = [record_call(quorum, register, str(caller), wish) for wish in values]
        return [each for each in calls if each is not None]

    answered = 0
    with ThreadPoolExecutor(CALLERS + 1) as threads:
        disturbing = threads.submit(disturb)
        try:
            for number in range(REGISTERS):
                register = Register(name=f"cell:{number}", opening="yes" if number % 2 else None)
                futures = [threads.submit(call, caller, register) for caller in range(CALLERS)]
                history = [each for calls in futures for each in calls.result()]
                verdict = check(history, RegisterModel())
                assert isinstance(verdict, Linearizable), f"seed {seed}: {verdict}"
                answered += sum(each.ended < inf for each in history)
        finally:
            over.set()
            disturbing.result()
    assert answered > CALLERS * REGISTERS
    assert sum(proxy.lost for proxy in proxies.values()) > 0


def test_history_in_which_the_value_changed_is_not_linearizable() -> None:
    def call(what: str, answer: str, began: float) -> RecordedCall:
        return RecordedCall(process="a", what=what, answer=answer, began=began, ended=began + 0.5)

    good = [call("read", EMPTY, 0), call("decide yes", "yes", 1), call("read", "yes", 2)]
    lost = RecordedCall(process="b", what="decide no", answer=NO_RESPONSE, began=0)

    assert isinstance(check([*good, lost], RegisterModel()), Linearizable)
    assert isinstance(check([*good, call("read", EMPTY, 3)], RegisterModel()), NotLinearizable)
    assert isinstance(check([*good, call("decide no", "no", 3)], RegisterModel()), NotLinearizable)
