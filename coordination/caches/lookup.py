"""Returns a configured cache with its own type, which `django.core.cache.caches` hides."""

from typing import overload

from django.core.cache import DEFAULT_CACHE_ALIAS, caches

from coordination.caches.backends.coherent import CoherentCache
from coordination.exceptions import InvalidArgument
from coordination.kernel.suggestions import unknown_message


@overload
def get_cache(alias: str = ...) -> CoherentCache: ...
@overload
def get_cache[CacheT: CoherentCache](alias: str = ..., *, backend: type[CacheT]) -> CacheT: ...
def get_cache(
    alias: str = DEFAULT_CACHE_ALIAS, *, backend: type[CoherentCache] = CoherentCache
) -> CoherentCache:
    """Return `caches[alias]`, so that a type checker sees methods such as `delete_on_commit`.

    Pass `backend`, such as `WriteBackCache`, for the methods that only this class has. Raises
    InvalidArgument if there is no such cache, or it has another backend.
    """
    if alias not in caches:
        raise InvalidArgument(unknown_message("cache", alias, list(caches)))
    cache = caches[alias]
    if not isinstance(cache, backend):
        expected = (
            "one of Concord's caches" if backend is CoherentCache else f"a {backend.__name__}"
        )
        raise InvalidArgument(
            f"CACHES[{alias!r}] is a {type(cache).__name__}, not {expected}. Change its BACKEND, "
            "or pass another alias."
        )
    return cache
