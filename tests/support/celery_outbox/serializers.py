"""Serializers of the kinds that sites register, and a value whose decoding leaves a trace."""

import hashlib
import hmac
import json
import pickle
from collections.abc import Iterator
from dataclasses import dataclass

import pytest
from kombu import serialization
from kombu.utils import json as kombu_json

OWN_JSON = "shop_json"
SEALED = "sealed"
"""A signed pickle, whose names do not say so."""

decoded = []
"""The label of each `Traced` that this process has decoded."""


@dataclass(frozen=True)
class Traced:
    label: str

    def __reduce__(self):
        return _restore, (self.label,)


def _restore(label):
    decoded.append(label)
    return Traced(label)


class _Encoder(kombu_json.JSONEncoder):
    def default(self, o):
        if isinstance(o, Traced):
            return {"__shop_type__": o.label}
        return sorted(o) if isinstance(o, set | Iterator) else super().default(o)


def _decode_object(data):
    if "__shop_type__" in data:
        return _restore(data["__shop_type__"])
    return kombu_json.object_hook(data)


def _signature(data):
    return hmac.digest(b"key", data, hashlib.sha256)


def _seal(value):
    data = pickle.dumps(value)
    return _signature(data) + data


def _unseal(sealed):
    if sealed[:32] != _signature(sealed[32:]):
        raise ValueError("The signature is wrong.")
    return pickle.loads(sealed[32:])  # noqa: S301


def register():
    serialization.register(
        OWN_JSON,
        lambda value: json.dumps(value, cls=_Encoder, ensure_ascii=False),
        lambda text: json.loads(text, object_hook=_decode_object),
        content_type="application/x-shop",
    )
    serialization.register(SEALED, _seal, _unseal, "application/x-sealed", "binary")


@pytest.fixture
def own_serializers():
    """Register the serializers for one test, and yield the list `decoded`."""
    register()
    decoded.clear()
    yield decoded
    for name in (OWN_JSON, SEALED):
        serialization.unregister(name)
