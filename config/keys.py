"""Reads the project's signing, encryption and audit keys from the environment."""

import os

from django.core.exceptions import ImproperlyConfigured


def keys_from(variable: str, *, required: bool = False) -> dict[str, str]:
    """Return the secrets by key id from a variable of the form `id:secret,id:secret`."""
    entries = [entry for entry in os.environ.get(variable, "").split(",") if entry.strip()]
    pairs = [entry.partition(":") for entry in entries]
    keys = {key_id.strip(): secret.strip() for key_id, separator, secret in pairs if separator}
    if len(keys) < len(entries) or (required and not keys):
        raise ImproperlyConfigured(
            f"{variable} must list keys with distinct ids as id:secret,id:secret, the current key "
            f"first. Generate one with: echo {variable}=1:$(openssl rand -base64 32)"
        )
    return keys
