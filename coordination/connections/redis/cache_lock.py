"""Runs redis-py's `Lock` on Concord's connections, to provide django-redis's `cache.lock()`."""

from collections.abc import Callable, Sequence
from typing import Any

from redis import lock
from redis.connection import Encoder  # type: ignore[attr-defined]

from coordination.connections.redis.store import Argument, RedisStore
from coordination.runtime import hand_overs


class _LockClient:
    """The part of redis-py's client that `Lock` uses."""

    def __init__(self, store: RedisStore) -> None:
        self._store = store

    def set(self, name: bytes, token: bytes, *, nx: bool, px: int | None) -> bool:
        expiry = () if px is None else ("PX", px)
        is_acquired = self._store.call("SET", name, token, *expiry, *["NX"] * nx) is not None
        if is_acquired:
            hand_overs.mark()
        return is_acquired

    def get(self, name: bytes) -> Any:
        return self._store.call("GET", name)

    def get_encoder(self) -> Encoder:
        return Encoder("utf-8", "strict", decode_responses=False)

    def script(self, source: str) -> Callable[..., Any]:
        def run(keys: Sequence[Argument], args: Sequence[Argument], client: object) -> Any:
            return self._store.script(source)(keys, args)

        return run


class CacheLock(lock.Lock):
    """A Redis lock that is compatible with django-redis's `cache.lock()`.

    Both use the same key and token format, so a lock held through one blocks the other.
    """

    def __init__(self, store: RedisStore, name: str, **arguments: Any) -> None:
        """Accept the arguments of redis-py's `Lock`. Does no I/O."""
        super().__init__(_LockClient(store), name, **arguments)

    def register_scripts(self) -> None:
        """Set up the release, extend and reacquire Lua scripts on this lock instance only.

        redis-py's own method would share them with every redis-py lock in the process.
        """
        self.lua_release = self.redis.script(self.LUA_RELEASE_SCRIPT)
        self.lua_extend = self.redis.script(self.LUA_EXTEND_SCRIPT)
        self.lua_reacquire = self.redis.script(self.LUA_REACQUIRE_SCRIPT)
