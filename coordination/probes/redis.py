"""One Redis store: reachable, recent, evicting nothing, keeping what it was told."""

from collections.abc import Iterator, Mapping

from django.core.checks import CheckMessage, Error, Warning  # noqa: A004

from coordination import registry
from coordination.connections.redis import RedisStore
from coordination.connections.redis_errors import is_refusal
from coordination.connections.redis_facts import Facts, facts_of_each
from coordination.exceptions import CoordinationError
from coordination.probes import Probe

VERSION_MIN = (6, 2)


def probe(alias: str) -> Probe:
    """Ask one store; never raises for a store that is down."""
    name = f"redis {alias}"
    try:
        store = registry.redis_store(alias)
        store.call("PING")
        servers = facts_of_each(store)
        messages = (*_judge_each(alias, servers), *_judge_account(store), *_check_keys(store))
    except CoordinationError as error:
        message = Warning(
            str(error), hint="Is it running? Is its LOCATION right?", id="concord.W124"
        )
        return Probe(name=name, answered=False, detail=str(error), messages=(message,))
    return Probe(name=name, answered=True, detail=_detail(store, servers), messages=messages)


def _detail(store: RedisStore, servers: Mapping[str, Facts]) -> str:
    facts = next(iter(servers.values()))
    if not facts:
        return f"at {store.address}"
    size = len(servers)
    cluster = f", a cluster of {size}" if facts.get("cluster_enabled") == "1" else ""
    return (
        f"{_version(facts)} at {store.address}{cluster}, {facts.get('maxmemory_policy', '?')}, "
        f"append-only file {'on' if facts.get('aof_enabled') == '1' else 'off'}"
    )


def _version(facts: Facts) -> str:
    # Valkey tells beside its own version the one of the Redis that it is like.
    own = facts.get("valkey_version")
    return f"Valkey {own}" if own else f"Redis {facts.get('redis_version', '?')}"


def _judge_each(alias: str, servers: Mapping[str, Facts]) -> Iterator[CheckMessage]:
    for address, facts in servers.items():
        yield from _judge(f"{alias!r}" if len(servers) == 1 else f"{alias!r} ({address})", facts)


def _judge(which: str, facts: Facts) -> Iterator[CheckMessage]:
    if not facts:
        yield Warning(
            f"The store {which} does not tell its version, its eviction policy, and whether it "
            "keeps an append-only file.",
            hint="Allow its account the command INFO, or see to it yourself that it is Redis 6.2 "
            "or later with maxmemory-policy noeviction and appendonly yes.",
            id="concord.W133",
        )
        return
    version = facts.get("redis_version", "0")
    if tuple(int(part) for part in version.split(".")[:2]) < VERSION_MIN:
        yield Error(
            f"The store {which} is {_version(facts)}.",
            hint="Redis 6.2 or later is needed, or Valkey.",
            id="concord.E127",
        )
    if facts.get("role") == "slave":
        yield Error(
            f"The store {which} is a replica, which rejects writes.",
            hint="Name the primary in LOCATION, or its Sentinels.",
            id="concord.E154",
        )
    policy = facts.get("maxmemory_policy", "noeviction")
    if policy != "noeviction":
        yield Warning(
            f"The store {which} evicts keys when memory is short ({policy}).",
            hint="Set maxmemory-policy noeviction: an evicted key is a forgotten promise.",
            id="concord.W125",
        )
    if facts.get("aof_enabled") == "0":
        yield Warning(
            f"The store {which} keeps no append-only file.",
            hint="Set appendonly yes: else a restart forgets what it acknowledged.",
            id="concord.W126",
        )


def _judge_account(store: RedisStore) -> Iterator[CheckMessage]:
    """Since Redis 7 a new account has no channels, which is noticed by the first who waits."""
    try:
        store.call("PUBLISH", "concord:bell:", "")
    except CoordinationError as error:
        if not is_refusal(error):
            raise
        yield Error(
            f"The store {store.alias!r} does not let us publish, so no lock is handed over: "
            f"{error}",
            hint="Give its account our channels: ACL SETUSER NAME &concord:*",
            id="concord.E135",
        )


def _check_keys(store: RedisStore) -> Iterator[CheckMessage]:
    """Run an empty script: PING succeeds also for an account that may touch none of the keys."""
    try:
        store.script("return 1")(["concord:doctor"])
    except CoordinationError as error:
        if not is_refusal(error):
            raise
        yield Error(
            f"The account of store {store.alias!r} cannot run scripts on Concord's keys: {error}",
            hint="Allow them: ACL SETUSER NAME ~concord:* +@scripting",
            id="concord.E153",
        )
