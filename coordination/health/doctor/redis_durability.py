"""Report a Redis store that would reject the data that the settings send to it."""

from collections.abc import Iterator, Mapping
from contextlib import suppress

from django.core.checks import CheckMessage, Error

from coordination import conf, registry
from coordination.connections.backend_settings import task_entries
from coordination.connections.redis.durability import describe_problems, store_problems
from coordination.connections.redis.store import RedisStore
from coordination.exceptions import InvalidArgument
from coordination.runtime import testmode

_DATA = {"queue": "messages", "counter": "counters", "optimistic": "optimistic values"}
_LOCKS = {kind: f"{kind}s" for kind in ("lock", "semaphore", "election", "barrier")}


def check_durability(store: RedisStore) -> Iterator[CheckMessage]:
    """Check a store's servers. Raises StoreUnavailable or OutcomeUnknown if none responds."""
    if registry.settings_of(store.alias).is_memory_enough or testmode.active():
        return
    data = [*_uses(store, _DATA), *_tasks(store)]
    uses = data or list(_uses(store, _LOCKS))
    if uses and (problems := store_problems(store, for_locks=not data)):
        yield Error(
            describe_problems(store, problems, for_locks=not data),
            hint=f"The settings send it {'; '.join(uses)}. If you need this Redis only for other "
            "purposes, such as rate limits, send that data to a database store instead.",
            id="concord.E138",
        )


def _uses(store: RedisStore, kinds: Mapping[str, str]) -> Iterator[str]:
    """Yield the data that reaches the store without `using=`, and the setting that sends it."""
    settings = conf.current()
    by_default = []
    for primitive, data in kinds.items():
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


def _tasks(store: RedisStore) -> Iterator[str]:
    for name, entry in task_entries().items():
        using = entry.get("OPTIONS", {}).get("USING")
        with suppress(InvalidArgument):  # a system check reports the unknown alias
            if using is not None and registry.store_alias(using) == store.alias:
                yield f"tasks (TASKS[{name!r}])"


def _has_counters(store: RedisStore) -> bool:
    from coordination.counters.stores.redis.store import SHARDS, shard_prefix

    streams = [f"{shard_prefix(shard)}events" for shard in range(SHARDS)]
    return any(store.pipeline([("EXISTS", stream) for stream in streams]))
