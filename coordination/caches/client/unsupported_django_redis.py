"""The parts of django-redis that Concord's caches do not have, each with its alternative."""

from django_redis.cache import RedisCache

from coordination.exceptions import NotSupportedByStore

RAW_CLIENT = (
    "Keep a django-redis alias in CACHES on another Redis database and use that alias, or "
    "redis.Redis.from_url()."
)
_ALTERNATIVES = {
    "pexpire": "Use expire() or touch(), which take fractions of a second.",
    **dict.fromkeys(("expire_at", "pexpire_at"), "Use expire() with the time that is left."),
    **dict.fromkeys(
        ("ttl", "pttl", "expire", "persist", "lock", "keys", "iter_keys", "delete_pattern"),
        "Use coordination.caches.WriteNotifyCache, which has it.",
    ),
}


class MissingDjangoRedisAttribute(NotSupportedByStore, AttributeError):
    """A django-redis attribute that Concord lacks. It is an AttributeError, so `hasattr` returns
    False.
    """


def missing_attribute(backend: str, name: str, *, caller: str) -> Exception:
    """Return the error for an attribute that a backend lacks. `caller` is the accessing module's
    name.
    """
    if name.startswith("_") or not hasattr(RedisCache, name):
        return AttributeError(f"{backend!r} object has no attribute {name!r}")
    if caller == "django_redis":
        # get_redis_connection() would replace an AttributeError with a message that names no fix.
        return NotSupportedByStore(
            f"get_redis_connection() does not support {backend}, because raw commands bypass the "
            f"copies that each process keeps. {RAW_CLIENT}"
        )
    alternative = _ALTERNATIVES.get(name, RAW_CLIENT)
    return MissingDjangoRedisAttribute(
        f"{backend} does not have django-redis's cache.{name}. {alternative}"
    )


def reject_client(client: object) -> None:
    """Raise NotSupportedByStore if django-redis's `client=` argument is given."""
    if client is not None:
        raise NotSupportedByStore(
            "The client= argument of django-redis is not supported, because raw Redis commands "
            "would not update the cached values that each process keeps in memory. Remove the "
            "argument. Instead of a pipeline, use set_many() and delete_many()."
        )
