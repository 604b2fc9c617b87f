"""Converts cached values to bytes and back.

Integers are stored as decimal digits, so that Redis can increment them. With encryption on, every
value is encrypted last, after compression. That includes integers.
"""

from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import lru_cache
from typing import Any, Protocol

from django.core.exceptions import ImproperlyConfigured
from django.utils.module_loading import import_string
from django_redis.exceptions import CompressorError

from coordination.caches.client.options import OPTIONS_PATH
from coordination.caches.core.types import LocalCopy, cache_context
from coordination.exceptions import CoordinationError, DecryptionFailed, InvalidArgument
from coordination.kernel.callables import signature
from coordination.kernel.reprs import short_repr
from coordination.kernel.settings.validators import SettingsError
from coordination.security.encryption import decrypt_bytes, encrypt_bytes

#: Values of these types cannot be mutated, so all readers can share one object.
IMMUTABLE = frozenset({int, float, bool, str, bytes, type(None)})
DIGITS_BITS_MAX = 1_024
"""The size in bits of the largest integer that is stored in Redis as decimal digits.

Larger integers go through the serializer, because Python converts them to digits slowly, or refuses
to.
"""
_UNREADABLE = (
    "cannot be deserialized: it was written by different code, or with another SERIALIZER or "
    "COMPRESSOR. Delete the key, or increase the cache's VERSION."
)
_METHODS = {"SERIALIZER": ("dumps", "loads"), "COMPRESSOR": ("compress", "decompress")}


class Serializer(Protocol):
    """The interface of a django-redis serializer."""

    def dumps(self, value: Any) -> bytes: ...

    def loads(self, value: bytes) -> Any: ...


class Compressor(Protocol):
    """The interface of a django-redis compressor."""

    def compress(self, value: bytes) -> bytes: ...

    def decompress(self, value: bytes) -> bytes: ...


class Codec:
    """Serializes, compresses and encrypts the values of one cache."""

    def __init__(
        self,
        *,
        serializer: Serializer,
        compressor: Compressor | None,
        bytes_max: int,
    ) -> None:
        """Set up the codec with a serializer, an optional compressor and a size limit for stored
        values.
        """
        self.copy: Callable[[bytes], Any] = serializer.loads
        """Deserializes the payload of a local copy into a new object."""
        self._serializer = serializer
        self._compressor = compressor
        self._bytes_max = bytes_max

    def encode(self, value: Any, key: bytes, *, display_key: object) -> tuple[bytes, bytes]:
        """Serialize a value, and return the bytes for Redis and the bytes for the local copy.

        The local copy's bytes are neither compressed nor encrypted.

        Raises InvalidArgument if the value cannot be serialized or is too large.
        """
        compressed, serialized = self._serialize(value, display_key)
        return encrypt_bytes(compressed, cache_context(key)), serialized

    def _serialize(self, value: Any, key: object) -> tuple[bytes, bytes]:
        if type(value) is int and value.bit_length() <= DIGITS_BITS_MAX:
            serialized = b"%d" % value
            return serialized, serialized
        try:
            serialized = self._serializer.dumps(value)
        except Exception as error:
            raise _unserializable(value, key, error) from error
        if isinstance(value, int) and serialized.isdigit():
            # msgpack encodes an IntEnum as one byte, which may happen to be an ASCII digit.
            serialized = b"%d" % value
        stored = serialized if self._compressor is None else self._compressor.compress(serialized)
        if len(stored) > self._bytes_max:
            raise InvalidArgument(
                f"The value of {short_repr(key)} takes {len(stored)} bytes; the limit is "
                f"{self._bytes_max} (OPTIONS['VALUE_BYTES_MAX']).",
                name=str(key),
            )
        return stored, serialized

    def decode(self, stored: bytes, key: bytes) -> tuple[Any, bytes | None]:
        """Deserialize bytes from Redis, and return `(value, payload)`.

        `payload` is the uncompressed bytes from which each read of the local copy deserializes its
        own object. It is None if all readers can share `value`. Errors of the serializer propagate,
        with a note that names the key. Raises DecryptionFailed.
        """
        stored = decrypt_bytes(stored, cache_context(key))
        if stored.removeprefix(b"-").isdigit():
            return int(stored), None
        try:
            serialized = self._decompressed(stored)
            value = self._serializer.loads(serialized)
        except Exception as error:
            error.add_note(f"The cached value of {short_repr(key.decode(), 200)} {_UNREADABLE}")
            raise
        return value, self.copy_payload(value, serialized)

    def value(self, stored: bytes, key: bytes) -> Any:
        """Deserialize bytes from Redis and return only the value, unlike `decode`."""
        stored = decrypt_bytes(stored, cache_context(key))
        if stored.removeprefix(b"-").isdigit():
            return int(stored)
        return self._serializer.loads(self._decompressed(stored))

    def value_of(self, copy: LocalCopy) -> Any:
        """Return the value of a cache entry that is kept in this process's memory (a local copy).

        The value is deserialized into a new object, unless all readers can safely share one object.
        """
        return copy.value if copy.payload is None else self.copy(copy.payload)

    def as_read(self, value: Any) -> Any:
        """Return a value as a read would return it. JSON, for one, turns a tuple into a list."""
        if type(value) not in IMMUTABLE:
            with suppress(Exception):  # the reads report a value that cannot be deserialized
                return self.copy(self._serializer.dumps(value))
        return value

    def copy_payload(self, value: Any, serialized: bytes) -> bytes | None:
        """Return the bytes that a local copy keeps so that each read can deserialize its own
        object.

        Return None if readers can share `value`, because it is immutable.
        """
        shared = type(value) in IMMUTABLE or isinstance(value, int)
        return None if shared else serialized

    def _decompressed(self, stored: bytes) -> bytes:
        if self._compressor is None:
            return stored
        try:
            return self._compressor.decompress(stored)
        except CompressorError:
            return stored  # the value was too short to be compressed


def is_unreadable(error: Exception) -> bool:
    """Return whether `error` means that a value exists, but cannot be decrypted or deserialized."""
    if isinstance(error, CoordinationError | ImproperlyConfigured):
        return isinstance(error, DecryptionFailed)
    # A serializer's error can have any class, so only the note of `Codec.decode` identifies it.
    return any(note.endswith(_UNREADABLE) for note in getattr(error, "__notes__", ()))


def _unserializable(value: object, key: object, error: Exception) -> InvalidArgument:
    """Return an InvalidArgument that handlers of the serializer's own `error` catch too.

    Django's backends let that error through, and pickle raises errors of many classes.
    """
    message = f"The value of {short_repr(key)}, a {type(value).__name__}, cannot be stored: {error}"
    if not isinstance(error, CoordinationError):  # which would pass for an outage of this cache
        with suppress(Exception):  # the class may be final, or need other arguments
            kind: type = type(error)
            return _combined_class(kind)(message, name=str(key))
    return InvalidArgument(message, name=str(key))


@lru_cache(maxsize=32)
def _combined_class(kind: type) -> type[InvalidArgument]:
    def reduce(self: InvalidArgument) -> tuple[object, ...]:
        # pickle cannot import the combined class. AttributeError has a slot for `name`.
        return InvalidArgument, self.args, vars(self) | {"name": self.name}

    namespace = {"__module__": InvalidArgument.__module__, "__reduce__": reduce}
    return type(InvalidArgument.__name__, (InvalidArgument, kind), namespace)


def load_codec_class(path: str, options: Mapping[str, object], *, what: str) -> Any:
    """Instantiate a serializer or compressor from its dotted path.

    Raises a settings error that names the option `what` if that fails.
    """
    try:
        codec_class = import_string(path)
        # django-redis passes the options by name; a class written for Concord may name them freely.
        parameters = signature(codec_class).parameters
        by_name = "options" in parameters or any(
            each.kind is each.VAR_KEYWORD for each in parameters.values()
        )
        codec = codec_class(options=dict(options)) if by_name else codec_class(dict(options))
    except (ImportError, TypeError, ValueError, ImproperlyConfigured) as error:
        raise SettingsError(
            f"{OPTIONS_PATH}[{what!r}] is {path!r}, which cannot be imported or instantiated: "
            f"{error}"
        ) from None
    first, second = _METHODS[what]
    # Django's RedisSerializer has both methods, but would take the options for a pickle protocol.
    is_djangos = path.startswith("django.core.")
    if is_djangos or not (hasattr(codec, first) and hasattr(codec, second)):
        raise SettingsError(
            f"{OPTIONS_PATH}[{what!r}] is {path!r}, but must be a class like django-redis's: "
            f"it takes the cache's options, and has the methods {first}() and {second}()."
        )
    return codec
