"""Values as bytes and back. Whole numbers are stored as digits, to which the store can add."""

import inspect
import pickle
from collections.abc import Callable, Mapping
from typing import Any, Protocol

from django.core.exceptions import ImproperlyConfigured
from django.utils.module_loading import import_string
from django_redis.exceptions import CompressorError

from coordination.caches.near import Held
from coordination.exceptions import InvalidArgument
from coordination.kernel.reprs import short_repr
from coordination.kernel.settings_rules import SettingsFault

#: Nobody can change such a value, so one copy of it serves everybody.
IMMUTABLE = frozenset({int, float, bool, str, bytes, type(None)})
DIGITS_BITS_MAX = 1_024
"""Python takes long over the digits of larger numbers, and refuses the largest."""


class Serializer(Protocol):
    """As those of django-redis."""

    def dumps(self, value: Any) -> bytes: ...

    def loads(self, value: bytes) -> Any: ...


class Compressor(Protocol):
    """As those of django-redis."""

    def compress(self, value: bytes) -> bytes: ...

    def decompress(self, value: bytes) -> bytes: ...


class PickleSerializer:
    """Python's own, in its newest protocol."""

    def __init__(self, options: Mapping[str, Any]) -> None:
        """It has no options."""

    dumps = staticmethod(lambda value: pickle.dumps(value, pickle.HIGHEST_PROTOCOL))
    loads = staticmethod(pickle.loads)


class Codec:
    """How the values of one cache are written."""

    def __init__(
        self,
        *,
        serializer: Serializer,
        compressor: Compressor | None,
        frozen: bool,
        bytes_max: int,
    ) -> None:
        """`frozen`: values are handed out as they are, and the project never changes them."""
        self.copy: Callable[[bytes], Any] = serializer.loads
        """Makes another private copy of what `decode` kept as a payload."""
        self._serializer = serializer
        self._compressor = compressor
        self._frozen = frozen
        self._bytes_max = bytes_max

    def encode(self, value: Any, *, key: object) -> tuple[bytes, bytes]:
        """The value for the store, and for a copy in this process.

        Raises InvalidArgument when it cannot be written, or is too large.
        """
        if type(value) is int and value.bit_length() <= DIGITS_BITS_MAX:
            plain = b"%d" % value
            return plain, plain
        try:
            plain = self._serializer.dumps(value)
        except Exception as error:
            raise InvalidArgument(
                f"The value of {short_repr(key)}, a {type(value).__name__}, cannot be stored: "
                f"{error}",
                name=str(key),
            ) from error
        if isinstance(value, int) and plain.isdigit():
            # Of an enum, msgpack makes one byte, which may be a digit.
            plain = b"%d" % value
        stored = plain if self._compressor is None else self._compressor.compress(plain)
        if len(stored) > self._bytes_max:
            raise InvalidArgument(
                f"The value of {short_repr(key)} takes {len(stored)} bytes; the limit is "
                f"{self._bytes_max} (OPTIONS['VALUE_BYTES_MAX']).",
                name=str(key),
            )
        return stored, plain

    def decode(self, stored: bytes, *, key: bytes = b"") -> tuple[Any, bytes | None]:
        """The value, and what further copies are made of; None where it serves everybody.

        Raises what the serializer does, with a note that names the key.
        """
        if stored.removeprefix(b"-").isdigit():
            return int(stored), None
        plain = self._decompressed(stored)
        try:
            value = self._serializer.loads(plain)
        except Exception as error:
            error.add_note(
                f"So the value of {short_repr(key.decode(), 200)} cannot be read here: it was "
                "written by "
                "other code, or with another SERIALIZER or COMPRESSOR. Delete it, or raise the "
                "VERSION of the cache."
            )
            raise
        return value, self.kept(value, plain)

    def value(self, stored: bytes) -> Any:
        """The value, for who keeps no copy."""
        if stored.removeprefix(b"-").isdigit():
            return int(stored)
        return self._serializer.loads(self._decompressed(stored))

    def given(self, held: Held) -> Any:
        """What a read of a copy hands out."""
        return held.value if held.payload is None else self.copy(held.payload)

    def kept(self, value: Any, plain: bytes) -> bytes | None:
        """What copies of `value` are made of; None where it serves everybody."""
        shared = self._frozen or type(value) in IMMUTABLE or isinstance(value, int)
        return None if shared else plain

    def _decompressed(self, stored: bytes) -> bytes:
        if self._compressor is None:
            return stored
        try:
            return self._compressor.decompress(stored)
        except CompressorError:
            return stored  # it was too short to be worth it


def made(path: str, options: Mapping[str, object], *, what: str) -> Any:
    """A serializer or compressor of django-redis, or of the project, by its dotted path.

    Raises SettingsFault where there is none; `what` names the option.
    """
    try:
        kind = import_string(path)
        # django-redis passes the options by name; a class written for Concord may name them freely.
        parameters = inspect.signature(kind).parameters
        by_name = "options" in parameters or any(
            each.kind is each.VAR_KEYWORD for each in parameters.values()
        )
        return kind(options=dict(options)) if by_name else kind(dict(options))
    except (ImportError, TypeError, ValueError, ImproperlyConfigured) as error:
        raise SettingsFault(
            f"OPTIONS[{what!r}] is {path!r}, which cannot be made: {error}"
        ) from None
