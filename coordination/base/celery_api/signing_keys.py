"""The project's own signing keys: SIGNING["KEYS"], then those derived from SECRET_KEY."""

import hmac
from functools import lru_cache
from typing import Final

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.utils.encoding import force_bytes

from coordination import conf
from coordination.kernel.signed_envelopes import Keys

DERIVED_PREFIX: Final = "SECRET_KEY-"
"""Begins the id of a derived key. The rest is a fingerprint, which a rotation does not change."""
KEYS_EXAMPLE: Final = "COORDINATION['SIGNING'] = {'KEYS': {'1': os.environ['CONCORD_SIGNING_KEY']}}"
NO_KEY: Final = (
    "Concord signs its Celery messages, but SECRET_KEY is empty. Set SECRET_KEY, or add "
    f"{KEYS_EXAMPLE}."
)


def own_keys() -> Keys:
    """Return the keys that this process accepts as the project's own. The first one signs.

    The derived keys stay valid beside KEYS, so that adding KEYS rejects no waiting call.
    """
    try:
        secrets = (settings.SECRET_KEY, *settings.SECRET_KEY_FALLBACKS)
    except ImproperlyConfigured:  # Django allows an empty SECRET_KEY until it is read
        secrets = ()
    return {**conf.current().signing.keys, **dict(_derive(each) for each in secrets if each)}


def required_keys() -> Keys:
    """Return `own_keys`. Raises ImproperlyConfigured if there is none."""
    if not (keys := own_keys()):
        raise ImproperlyConfigured(NO_KEY)
    return keys


@lru_cache(maxsize=32)
def _derive(secret: str | bytes) -> tuple[str, str]:
    key = hmac.digest(force_bytes(secret), b"concord celery signing key", "sha256")
    fingerprint = hmac.digest(key, b"key id", "sha256")[:4]
    return f"{DERIVED_PREFIX}{fingerprint.hex()}", key.hex()
