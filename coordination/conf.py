"""Reads the project's COORDINATION setting, and caches the objects that are derived from it."""

from collections.abc import Callable, Mapping
from functools import cache, lru_cache, wraps

from django.conf import settings as django_settings
from django.core.exceptions import ImproperlyConfigured
from django.core.signals import setting_changed

from coordination.connections import run_isolation
from coordination.kernel.settings.parser import (
    MissingSetting,
    SettingsError,
    missing_node,
    parse_settings,
)
from coordination.kernel.settings.values import Settings
from coordination.kernel.suggestions import unknown_message
from coordination.runtime import clock

STARTED_MS = clock.time_ms()
"""When this process, or the one that it was forked from, loaded its settings."""


@lru_cache(maxsize=1)
def current() -> Settings:
    """Return the parsed COORDINATION setting. The result is cached until the setting changes.

    Raises:
        ImproperlyConfigured: COORDINATION is invalid. The message names the key, value and rule.
    """
    try:
        return _repeat_if_changed(_parse)
    except SettingsError as error:
        raise ImproperlyConfigured(str(error)) from None


def check_required_keys() -> None:
    """Raise ImproperlyConfigured if COORDINATION lacks a key for which no default is safe.

    This caches nothing, so another app can still change the setting.
    """
    try:
        _parse()
    except MissingSetting as error:
        raise ImproperlyConfigured(str(error)) from None
    except SettingsError, ImproperlyConfigured:
        # E001 and each call report an invalid value. It may be an environment variable that is
        # not set while an image is built, where `collectstatic` must still work.
        return


def _parse() -> Settings:
    raw = getattr(django_settings, "COORDINATION", {})
    run_isolation.detect()
    return parse_settings(raw, cache_server=_cache_server, databases=django_settings.DATABASES)


def has_node() -> bool:
    """Return whether the project has the name that its queues in the Celery broker need."""
    return "NODE" in current().given


def require_node(user: str) -> None:
    """Raise ImproperlyConfigured unless NODE is set. `user` names what needs the broker."""
    if not has_node():
        raise ImproperlyConfigured(missing_node(user))


def is_silenced(name: str) -> bool:
    """Return whether SILENCED_SYSTEM_CHECKS lists `name`, such as "concord.W041.http".

    The check ids E040, W041 and W141 are each used by two different checks, and cannot be
    renumbered because they have been released. A suffix such as ".http" silences only one of the
    two checks.
    """
    return name in django_settings.SILENCED_SYSTEM_CHECKS


def _cache_server(alias: str, database: int | None) -> tuple[str, Mapping[str, object]]:
    """Return the Redis URL and options for a store that shares the server of the cache `alias`.

    The cache's timeouts are left out, because a lock needs longer ones.
    """
    from coordination.connections.redis.cache_settings import connection_of

    caches = django_settings.CACHES
    if alias not in caches:
        raise SettingsError(unknown_message("cache", alias, caches))
    connection = connection_of(caches[alias], where=f"CACHES[{alias!r}]", database=database)
    return connection.location, {"server": connection.options["server"]}


def _uses_a_cache() -> bool:
    return bool(current.cache_info().currsize) and any(
        store.cache for store in current().stores.values()
    )


_on_change: list[Callable[[], object]] = [current.cache_clear]
_generation = 0
"""Increases just before each callback of `_on_change` runs."""


def when_changed(callback: Callable[[], object]) -> None:
    """Register a function to call whenever COORDINATION changes, as it does between tests."""
    _on_change.append(callback)


def cached[T](function: Callable[..., T]) -> Callable[..., T]:
    """Like `functools.cache`, but the cache is cleared when COORDINATION changes.

    Threads that make the first call together, which may import a store, all get the same result.
    """
    results: dict[tuple[object, ...], T] = {}

    @cache
    @wraps(function)
    def cached_function(*key: object) -> T:
        return _repeat_if_changed(lambda: results.setdefault((_generation, *key), function(*key)))

    when_changed(results.clear)
    when_changed(cached_function.cache_clear)
    return cached_function


def _repeat_if_changed[T](compute: Callable[[], T]) -> T:
    """Call `compute` again if COORDINATION changed during the call.

    Otherwise a background thread could put a result of the old settings into a cache that the
    change has just cleared.
    """
    while True:
        generation = _generation
        result = compute()
        if generation == _generation:
            return result


def _changed(*, setting: str, **_: object) -> None:
    global _generation  # noqa: PLW0603 - the settings belong to the process
    if setting == "COORDINATION" or (setting == "CACHES" and _uses_a_cache()):
        for callback in _on_change:
            _generation += 1
            callback()


setting_changed.connect(_changed, dispatch_uid="coordination.conf")
