"""Identifies this process's keys without revealing them, so that processes can be compared.

A fingerprint is `<key id>:<short HMAC>`. The fingerprint "" stands for unsigned messages.
"""

import hmac

from django.utils.encoding import force_bytes

from coordination import conf
from coordination.base.celery_api.signing_keys import own_keys


def current_keys() -> dict[str, str]:
    """Return the fingerprints of the keys that this process writes with, by purpose."""
    encryption = conf.current().encryption
    keys = {}
    if signing := own_keys():
        keys["signing"] = _fingerprint(*next(iter(signing.items())))
    if (key_id := encryption.current_key) is not None:
        keys["encryption"] = _fingerprint(key_id, encryption.keys[key_id])
    return keys


def known_keys() -> dict[str, list[str]]:
    """Return the fingerprints that this process accepts, for each purpose that it checks."""
    settings = conf.current()
    unsigned = [""] if settings.signing.accepts_unsigned else []
    return {
        "encryption": [_fingerprint(*each) for each in settings.encryption.keys.items()],
        "signing": [_fingerprint(*each) for each in own_keys().items()] + unsigned,
    }


def _fingerprint(key_id: str, secret: str | bytes) -> str:
    return (
        f"{key_id}:{hmac.digest(force_bytes(secret), b'concord fingerprint', 'sha256')[:4].hex()}"
    )
