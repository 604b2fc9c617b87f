"""Classifies the serializers that a Celery app accepts, without decoding anything."""

import pickle
import re
from collections.abc import Iterable
from typing import Any, Final

from kombu import serialization

_PICKLE_NAMES: Final = re.compile("pickle|dill|python-serialize", re.IGNORECASE)
_SAMPLE: Final = "concord"
_SIGNED: Final = "auth"
"""The serializer of Celery's `setup_security()`."""


def accepts_json(app: Any) -> bool:
    """Return whether the app's workers accept Celery's own JSON."""
    return _content_type("json") in map(_content_type, app.conf.accept_content)


def requires_signatures(app: Any) -> bool:
    """Return whether the app relies on Celery's message signing, which plain JSON would bypass."""
    return _SIGNED in app.conf.accept_content and not accepts_json(app)


def pickles_among(accepted: Iterable[str]) -> list[str]:
    """Return those of these serializers or content types that are pickle, under any name."""
    return sorted(name for name in accepted if _is_pickle(name))


def _content_type(name: str) -> str:
    return str(serialization.registry.name_to_type.get(name, name))


def _is_pickle(name: str) -> bool:
    kind = _content_type(name)
    serializer = serialization.registry.type_to_name.get(kind, name)
    if _PICKLE_NAMES.search(f"{serializer} {kind}"):
        return True
    try:
        data = serialization.dumps(_SAMPLE, serializer)[2]
    except Exception:  # noqa: BLE001 - it may be registered later, or need a key
        return False
    pickles = (pickle.dumps(_SAMPLE, protocol) for protocol in range(pickle.HIGHEST_PROTOCOL + 1))
    return isinstance(data, bytes) and any(sample in data for sample in pickles)
