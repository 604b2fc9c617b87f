"""The project's COORDINATION setting: the only reader of Django's settings for it."""

from collections.abc import Callable, Mapping
from functools import cache, lru_cache
from typing import TypeVar

from django.conf import settings as django_settings
from django.core.exceptions import ImproperlyConfigured
from django.core.signals import setting_changed

from coordination.kernel.nearest import unknown_message
from coordination.kernel.settings import Settings
from coordination.kernel.settings_parser import SettingsFault, parse_settings

T = TypeVar("T")


@lru_cache(maxsize=1)
def current() -> Settings:
    """Return the project's settings, parsed once.

    Raises:
        ImproperlyConfigured: COORDINATION is not valid; the message names key, value and rule.
    """
    try:
        return parse_settings(
            getattr(django_settings, "COORDINATION", {}), cache_server=_cache_server
        )
    except SettingsFault as fault:
        raise ImproperlyConfigured(str(fault)) from None


def _cache_server(alias: str, database: int | None) -> tuple[str, Mapping[str, object]]:
    """Return the server of a cache, without its timeouts: a lock needs longer ones than a cache."""
    from coordination.connections.redis_django import connection_of

    caches = django_settings.CACHES
    if alias not in caches:
        raise SettingsFault(unknown_message("cache", alias, caches))
    found = connection_of(caches[alias], where=f"CACHES[{alias!r}]", database=database)
    return found.location, {key: value for key, value in found.options.items() if key == "objects"}


def _uses_a_cache() -> bool:
    return bool(current.cache_info().currsize) and any(
        store.cache for store in current().stores.values()
    )


_forgetting: list[Callable[[], object]] = [current.cache_clear]


def when_changed(forget: Callable[[], object]) -> None:
    """Have it called whenever COORDINATION becomes another one, as it does between tests."""
    _forgetting.append(forget)


def cached(function: Callable[..., T]) -> Callable[..., T]:
    """`functools.cache` of what follows from COORDINATION, for as long as that stays the same."""
    made = cache(function)
    when_changed(made.cache_clear)
    return made


def _changed(*, setting: str, **_: object) -> None:
    if setting == "COORDINATION" or (setting == "CACHES" and _uses_a_cache()):
        for forget in _forgetting:
            forget()


setting_changed.connect(_changed, dispatch_uid="coordination.conf")
