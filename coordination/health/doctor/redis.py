"""Check a Redis store or cache: connectivity, version, eviction, persistence and permissions."""

import math
from collections.abc import Iterator, Mapping
from contextlib import suppress

from django.conf import settings
from django.core.checks import CheckMessage, Error, Warning  # noqa: A004
from django.core.exceptions import ImproperlyConfigured

from coordination import registry
from coordination.base.observer.trimming.policy import memory_limit
from coordination.caches.checks import check_journal
from coordination.caches.operations import get_cache
from coordination.connections.redis.errors import is_rejection
from coordination.connections.redis.server_info import ServerInfo, info_by_server
from coordination.connections.redis.store import RedisStore
from coordination.exceptions import CoordinationError, InvalidArgument
from coordination.health.causes import Cause
from coordination.health.doctor import Probe, failed_probe, read_only_hint
from coordination.health.doctor.redis_durability import check_durability

VERSION_MIN = (6, 2)
UNOBSERVED_HISTORY_MB = 120
"""The size of a store's event streams at their caps. The manual gives the same figure."""
# Asking first keeps a denial out of the server's ACL log. Redis 6.2 cannot be asked.
_MAY_READ_CONFIG = "return not redis.acl_check_cmd or redis.acl_check_cmd('CONFIG', 'GET', '*')"


def probe(alias: str) -> Probe:
    """Check one store. An unreachable store is reported, not raised."""
    name = f"redis {alias}"
    try:
        store = registry.redis_store(alias)
        store.call("PING")
        servers = info_by_server(store)
        messages = (
            *_check_servers(alias, servers),
            *check_durability(store),
            *_check_log_repair(store, servers),
            *_check_channels(store),
            *_check_keys(store),
        )
    except CoordinationError as error:
        return failed_probe(
            name, Cause.STORE_UNREACHABLE, alias=alias, error=str(error), check_id="concord.W124"
        )
    return Probe(name=name, answered=True, detail=_detail(store, servers), messages=messages)


def cache_aliases() -> Iterator[str]:
    """Yield the aliases of Concord's caches. The system checks report those that are invalid."""
    for alias in settings.CACHES:
        with suppress(InvalidArgument, ImproperlyConfigured):
            get_cache(alias)
            yield alias


def probe_cache(alias: str) -> Probe:
    """Check a cache's permissions and journal. An unreachable server is reported, not raised."""
    name, store = f"cache {alias}", get_cache(alias).tiers.values.store
    try:
        store.call("PING")
        messages = (*_check_channels(store), *_check_keys(store), *check_journal(alias))
    except CoordinationError as error:
        return failed_probe(
            name, Cause.CACHE_UNREACHABLE, alias=alias, error=str(error), check_id="concord.W124"
        )
    return Probe(name=name, answered=True, detail=f"at {store.address}", messages=messages)


def _detail(store: RedisStore, servers: Mapping[str, ServerInfo]) -> str:
    facts = next(iter(servers.values()))
    if not facts:
        return f"at {store.address}"
    size = len(servers)
    cluster = f", a cluster of {size}" if facts.get("cluster_enabled") == "1" else ""
    return (
        f"{_version(facts)} at {store.address}{cluster}, {facts.get('maxmemory_policy', '?')}, "
        f"append-only file {'on' if facts.get('aof_enabled') == '1' else 'off'}"
    )


def _version(facts: ServerInfo) -> str:
    # Valkey reports both its own version and the Redis version that it is compatible with.
    valkey_version = facts.get("valkey_version")
    return (
        f"Valkey {valkey_version}" if valkey_version else f"Redis {facts.get('redis_version', '?')}"
    )


def _check_servers(alias: str, servers: Mapping[str, ServerInfo]) -> Iterator[CheckMessage]:
    for address, facts in servers.items():
        label = f"{alias!r}" if len(servers) == 1 else f"{alias!r} ({address})"
        yield from _check_server(label, facts)
        yield from _check_memory(label, facts, primaries=len(servers))


def _check_memory(label: str, facts: ServerInfo, *, primaries: int) -> Iterator[CheckMessage]:
    limit_mb = memory_limit(facts) / 2**20
    history_mb = math.ceil(UNOBSERVED_HISTORY_MB / primaries)
    if 0 < limit_mb < history_mb:
        yield Warning(
            f"The store {label} has a maxmemory of {limit_mb:.0f} MB, but Concord's history of "
            f"events can grow to {history_mb} MB there while no observer runs. A full Redis "
            "rejects locks, counters and messages.",
            hint=f"Raise maxmemory to {history_mb} MB more than your data needs. Or keep "
            "`manage.py concord run` running, which trims the history, and silence this check.",
            id="concord.W155",
        )


def _check_server(label: str, facts: ServerInfo) -> Iterator[CheckMessage]:
    if not facts:
        yield Warning(
            f"The store {label} does not report its version, eviction policy or persistence "
            "settings.",
            hint="Allow the INFO command for the store's account. Otherwise, verify yourself "
            "that the server is Redis 6.2 or later, with maxmemory-policy noeviction and "
            "appendonly yes.",
            id="concord.W133",
        )
        return
    version = facts.get("redis_version", "0")
    if tuple(int(part) for part in version.split(".")[:2]) < VERSION_MIN:
        yield Error(
            f"The store {label} runs {_version(facts)}, which is too old.",
            hint="Upgrade to Redis 6.2 or later, or use Valkey.",
            id="concord.E127",
        )
    if facts.get("role") == "slave":
        yield Error(
            f"The store {label} is a replica, which rejects writes.",
            hint=read_only_hint("LOCATION"),
            id="concord.E154",
        )


def _check_log_repair(
    store: RedisStore, servers: Mapping[str, ServerInfo]
) -> Iterator[CheckMessage]:
    """Warn if Redis repairs a truncated append-only file by itself.

    That repair removes the last command only. The script's earlier commands stay in the file, and
    the next restart applies them.
    """
    try:
        if not store.script(_MAY_READ_CONFIG)(["concord:doctor"]):
            return
        replies = store.call_all("CONFIG", "GET", "aof-load-truncated")
    except CoordinationError as error:
        if not is_rejection(error):
            raise
        return  # Hosted servers deny CONFIG, and their users cannot change this setting.
    for address, facts in servers.items():
        if facts.get("aof_enabled") == "1" and b"yes" in replies.get(address, ()):
            yield Warning(
                f"The store {store.alias!r} ({address}) can apply half of an operation after a "
                "crash, which loses or miscounts data (aof-load-truncated yes).",
                hint="Set aof-load-truncated to no. If Redis then refuses to start after a crash, "
                "repair the file with redis-check-aof --fix, as the runbook describes.",
                id="concord.W137",
            )


def _check_channels(store: RedisStore) -> Iterator[CheckMessage]:
    """Check the Pub/Sub permissions. Since Redis 7, a new account has access to no channels."""
    try:
        store.call("PUBLISH", "concord:bell:", "")
        store.subscribe("concord:bell:").close()
    except CoordinationError as error:
        if not is_rejection(error):
            raise
        yield Error(
            f"The account of store {store.alias!r} cannot publish or subscribe, so waiters must "
            f"poll and caches keep no local copies: {error}",
            hint="Allow Concord's channels: "
            f"ACL SETUSER NAME &{store.wire_prefix}concord:* +@pubsub",
            id="concord.E135",
        )


def _check_keys(store: RedisStore) -> Iterator[CheckMessage]:
    """Report an error if the Redis account may not run scripts on Concord's keys.

    The check runs a trivial script, because PING succeeds even for an account that cannot access
    any key.
    """
    try:
        store.script("return 1")(["concord:doctor"])
    except CoordinationError as error:
        if not is_rejection(error):
            raise
        yield Error(
            f"The account of store {store.alias!r} cannot run scripts on Concord's keys: {error}",
            hint=f"Allow them: ACL SETUSER NAME ~{store.wire_prefix}concord:* +@scripting",
            id="concord.E153",
        )
