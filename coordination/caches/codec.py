"""The default `SERIALIZER` of caches. Projects name it by this path in their settings."""

import pickle
from collections.abc import Mapping
from typing import Any


class PickleSerializer:
    """Serializes values with the highest pickle protocol."""

    def __init__(self, options: Mapping[str, Any]) -> None:
        """Accept the cache's OPTIONS, as django-redis serializers do, and ignore them."""

    dumps = staticmethod(lambda value: pickle.dumps(value, pickle.HIGHEST_PROTOCOL))
    loads = staticmethod(pickle.loads)
