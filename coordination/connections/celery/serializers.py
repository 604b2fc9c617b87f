"""Classifies the serializers that a Celery app accepts, and lets its workers accept JSON."""

import json
import pickle
import re
from typing import Any, Final

from celery.app import trace
from kombu import serialization

from coordination.connections.celery import compat as celery_compat

_REGISTRY: Final[Any] = serialization.registry  # type: ignore[attr-defined]
_PICKLE_NAMES: Final = re.compile("pickle|dill|python-serialize", re.IGNORECASE)
_SAMPLE: Final = "concord"
_SAMPLE_PICKLES: Final = tuple(
    pickle.dumps(_SAMPLE, protocol) for protocol in range(pickle.HIGHEST_PROTOCOL + 1)
)
_UNSIGNED_TYPES: Final = frozenset({"application/x-msgpack", "application/x-yaml"})


def accepts(app: Any, serializer: str) -> bool:
    """Return whether the app's workers accept the messages of a serializer."""
    return _content_type(serializer) in map(_content_type, app.conf.accept_content)


def may_require_signatures(app: Any) -> bool:
    """Return whether each serializer that the app accepts may sign, which JSON would bypass."""
    return not any(map(_is_unsigned, app.conf.accept_content))


def accept_json(app: Any) -> None:
    """Make this process of a worker accept JSON too. Call it before the first message."""
    celery_compat.override(app, "accept_content", [*app.conf.accept_content, "json"])
    if localized := vars(trace)["_localized"]:  # the pool's copy of the setting
        localized[1].add(_content_type("json"))


def _content_type(name: str) -> str:
    return str(_REGISTRY.name_to_type.get(name, name))


def _serializer(name: str) -> str:
    return str(_REGISTRY.type_to_name.get(_content_type(name), name))


def _encode_sample(name: str) -> bytes:
    try:
        data = serialization.dumps(_SAMPLE, _serializer(name))[2]
        return data.encode() if isinstance(data, str) else bytes(data)
    except Exception:  # noqa: BLE001 - it may be registered later, or need a key
        return b""


def _is_pickle(name: str) -> bool:
    if _PICKLE_NAMES.search(f"{_serializer(name)} {_content_type(name)}"):
        return True
    data = _encode_sample(name)
    return any(sample in data for sample in _SAMPLE_PICKLES)


def _is_unsigned(name: str) -> bool:
    if _content_type(name) in _UNSIGNED_TYPES:
        return True
    return _encode_sample(name).strip() in (json.dumps(_SAMPLE).encode(), *_SAMPLE_PICKLES)
