"""Report a Redis store that would reject the data that the settings send to it, or evict locks."""

from collections.abc import Iterable, Iterator
from contextlib import suppress

from django.core.checks import CheckMessage, Error, Warning  # noqa: A004

from coordination import conf, registry
from coordination.connections.backend_settings import task_entries
from coordination.connections.redis.durability import describe_problems, store_problems
from coordination.connections.redis.server_info import ServerInfo
from coordination.connections.redis.store import RedisStore
from coordination.exceptions import InvalidArgument
from coordination.runtime import testmode

_DATA = {"queue": "messages", "counter": "counters", "optimistic": "optimistic values"}


def check_durability(store: RedisStore, servers: Iterable[ServerInfo]) -> Iterator[CheckMessage]:
    """Check a store's servers. Raises StoreUnavailable or OutcomeUnknown if none responds."""
    if registry.settings_of(store.alias).is_memory_enough or testmode.active():
        return
    if (problems := store_problems(store)) and (uses := list(_uses(store))):
        yield Error(
            describe_problems(store, problems),
            hint=f"The settings send it {'; '.join(uses)}. If you need this Redis only for locks "
            "or rate limits, send that data to a database store instead.",
            id="concord.E138",
        )
    elif any(facts.get("maxmemory_policy", "noeviction") != "noeviction" for facts in servers):
        yield Warning(
            f"The store {store.alias!r} evicts keys when memory runs low, and so can give a held "
            "lock to a second caller.",
            hint="Set maxmemory-policy to noeviction. If the store has no locks, or you accept "
            'that, add "DURABILITY": "memory" to it.',
            id="concord.W125",
        )


def _uses(store: RedisStore) -> Iterator[str]:
    """Yield the data that reaches the store without `using=`, and the setting that sends it."""
    settings = conf.current()
    by_default = []
    for primitive, data in _DATA.items():
        for route in settings.routes:
            if route.primitive != primitive:
                continue
            # The route of a few counters' names may be meant for rate limits alone.
            is_doubtful = primitive == "counter" and route.pattern != "*"
            if route.store == store.alias and (not is_doubtful or _has_counters(store)):
                yield f"{data} named {route.pattern!r} (ROUTES)"
            if route.pattern == "*":
                break
        else:
            by_default.append(data)
    if by_default and settings.default == store.alias:
        yield f"{', '.join(by_default)} (DEFAULT)"
    for name, entry in task_entries().items():
        using = entry.get("OPTIONS", {}).get("USING")
        with suppress(InvalidArgument):  # a system check reports the unknown alias
            if using is not None and registry.store_alias(using) == store.alias:
                yield f"tasks (TASKS[{name!r}])"


def _has_counters(store: RedisStore) -> bool:
    from coordination.counters.stores.redis.store import SHARDS, shard_prefix

    streams = [f"{shard_prefix(shard)}events" for shard in range(SHARDS)]
    return any(store.pipeline([("EXISTS", stream) for stream in streams]))
