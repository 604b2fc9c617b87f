"""Recognizes the Redis keys under which django-redis stored a cache's values."""

import re

from django.core.cache.backends.base import BaseCache

from coordination.caches.client.write_back.tenant_schemas import key_layout
from coordination.caches.stores.redis.store import escape_glob

_TENANT, _VERSION, _KEY = "concordtenantplaceholder", 918273645, "concordkeyplaceholder"


def legacy_patterns(
    cache: BaseCache, *, has_django_redis_settings: bool
) -> tuple[bytes, re.Pattern[bytes]] | None:
    """Return a glob for SCAN and a stricter regex, which match the cache's keys of any version.

    Return None if they could match another program's keys, because the key function hashes the key
    or omits the version. A prefix is enough if django-redis, which clears the whole database, used
    these settings.
    """
    try:
        template = str(cache.make_key(_KEY, version=_VERSION))
    except Exception:  # noqa: BLE001  a key function may need a tenant, or keys of one form
        return None
    prefix = str(cache.key_prefix)
    if key_layout(cache.key_func, prefix) is not None:
        template = f"{_TENANT}:{prefix}:{_VERSION}:{_KEY}"
    is_prefixed = has_django_redis_settings and prefix and prefix in template
    if _KEY not in template or not (str(_VERSION) in template or is_prefixed):
        return None
    glob, regex = escape_glob(template.encode()), re.escape(template)
    versions = rf"(?:-?\d+|{re.escape(str(cache.version))})"
    for placeholder, part in ((_TENANT, "[^:]+"), (str(_VERSION), versions), (_KEY, ".*")):
        glob, regex = glob.replace(placeholder.encode(), b"*"), regex.replace(placeholder, part)
    return glob, re.compile(regex.encode(), re.DOTALL)
