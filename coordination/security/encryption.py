"""Encrypts and decrypts stored values with the keys in COORDINATION["ENCRYPTION"].

The cipher is AES-256-GCM-SIV (RFC 8452) with a random nonce. Plain AES-GCM allows only 2**32 random
nonces per key, which a busy queue can reach within weeks.

Every value is bound to a `context`, such as "queue:emails". The context is authenticated but not
stored, so a value that was copied to another queue, key or transaction does not decrypt.

The stored formats are:

    bytes   b"\\x00concord1:" + key id + b":" + nonce + ciphertext
    JSON    {"__concord_encrypted__": "1:" + key id + ":" + base64(nonce + ciphertext)}

The `encrypt_*` functions return their input unchanged while encryption is off, and the `decrypt_*`
functions return clear values unchanged, so that data from before encryption still opens.
"""

from __future__ import annotations

import hmac
import json
import os
from base64 import b64decode, b64encode
from typing import TYPE_CHECKING, Any, Final

from coordination import conf
from coordination.exceptions import DecryptionFailed
from coordination.kernel.reprs import short_repr
from coordination.optional_packages import CRYPTOGRAPHY

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.ciphers.aead import AESGCMSIV

JSON_MARKER: Final = "__concord_encrypted__"
BYTES_PREFIX: Final = b"\x00concord1:"
HIDDEN: Final = "(message hidden, because encryption is on)"
_CAUSES_MAX: Final = 20
_VERSION: Final = "1"
_NONCE_BYTES: Final = 12
_TAG_BYTES: Final = 16
_EMPTY_MARK: Final = b"\xff"
"""Stands in for an empty value, which OpenSSL before 3.5 cannot encrypt.

It is also appended to the context. UTF-8 never has this byte, so no other value has that context.
"""


def current_key_id() -> str | None:
    """Return the id of the key that encrypts new values, or None if encryption is off."""
    return conf.current().encryption.current_key


def encrypt_bytes(data: bytes, context: str) -> bytes:
    """Encrypt `data`, or return it unchanged if encryption is off.

    `context` names where the value belongs, such as "queue:emails". Decryption needs the same one.
    """
    if (key_id := current_key_id()) is None:
        return data
    return b"%s%s:%s" % (BYTES_PREFIX, key_id.encode(), _encrypt(key_id, data, context))


def decrypt_bytes(stored: bytes, context: str) -> bytes:
    """Reverse `encrypt_bytes`. Raises DecryptionFailed for a missing key or a damaged value."""
    if not stored.startswith(BYTES_PREFIX):
        return stored
    key_id, _, encrypted = stored[len(BYTES_PREFIX) :].partition(b":")
    return _decrypt(key_id.decode(errors="replace"), encrypted, context)


def encrypt_json(value: Any, context: str) -> Any:
    """Encrypt a JSON value, and return a JSON object that holds the ciphertext.

    `context` names where the value belongs, such as "queue:emails". Decryption needs the same one.
    If encryption is off, return `value` unchanged.
    """
    if (key_id := current_key_id()) is None:
        return value
    return {JSON_MARKER: encrypt_text(key_id, json.dumps(value, separators=(",", ":")), context)}


def encrypt_json_text(text: str, context: str) -> str:
    """Like `encrypt_json`, but take and return serialized JSON."""
    if (key_id := current_key_id()) is None:
        return text
    return f'{{"{JSON_MARKER}":"{encrypt_text(key_id, text, context)}"}}'


def decrypt_json(stored: Any, context: str) -> Any:
    """Reverse `encrypt_json`. Raises DecryptionFailed for a missing key or a damaged value."""
    if not _is_encrypted_json(stored):
        return stored
    return json.loads(decrypt_text(str(stored[JSON_MARKER]), context))


def encrypt_text(key_id: str, text: str, context: str) -> str:
    """Encrypt `text` with the key `key_id`, and return "<version>:<key id>:<base64 ciphertext>".

    This is for callers that embed the result in a storage format of their own.
    """
    encrypted = _encrypt(key_id, text.encode(errors="surrogatepass"), context)
    return f"{_VERSION}:{key_id}:{b64encode(encrypted).decode()}"


def decrypt_text(stored: str, context: str) -> str:
    """Decrypt a result of `encrypt_text`.

    Raises DecryptionFailed if its key is missing, or if `stored` is damaged or in another format.
    """
    try:
        version, key_id, encoded = stored.split(":", 2)
        encrypted = b64decode(encoded, validate=True)
    except ValueError:
        raise _damaged(context) from None
    if version != _VERSION:
        raise DecryptionFailed(
            f"A value of {short_repr(context)} has encryption format {short_repr(version, 20)}, "
            f"but this release of Concord reads only format {_VERSION}. Upgrade this process."
        )
    return _decrypt(key_id, encrypted, context).decode(errors="surrogatepass")


def key_id_of(stored: Any) -> str | None:
    """Return the id of the key that encrypted the bytes or JSON value; None if it is plaintext."""
    if isinstance(stored, bytes) and stored.startswith(BYTES_PREFIX):
        return stored[len(BYTES_PREFIX) :].partition(b":")[0][:32].decode(errors="replace")
    if _is_encrypted_json(stored):
        return key_id_of_text(str(stored[JSON_MARKER]))
    return None


def key_id_of_text(stored: str) -> str:
    """Return the id of the key in a result of `encrypt_text`."""
    return stored.partition(":")[2].partition(":")[0][:32]


def placeholder(error: DecryptionFailed) -> str:
    """Return the text to show in place of a value that cannot be decrypted."""
    return f"[encrypted] {error}"


def for_logging(error: BaseException) -> BaseException:
    """Return a version of an application's exception that is safe to log.

    Its message and its causes may quote a decrypted value. While encryption is on, the result
    therefore has only their class names and tracebacks.
    """
    return error if current_key_id() is None else _without_messages(error, set())


def _without_messages(error: BaseException, seen: set[int]) -> Exception:
    hidden = RuntimeError(f"{type(error).__qualname__} {HIDDEN}")
    hidden.__suppress_context__ = True
    if id(error) not in seen and len(seen) < _CAUSES_MAX:
        seen.add(id(error))
        cause = error.__cause__
        if cause is None and not error.__suppress_context__:
            cause = error.__context__
        if isinstance(error, BaseExceptionGroup):
            members = [_without_messages(each, seen) for each in error.exceptions]
            hidden.__cause__ = ExceptionGroup("its members", members)
        elif cause is not None:
            hidden.__cause__ = _without_messages(cause, seen)
    return hidden.with_traceback(error.__traceback__)


def _is_encrypted_json(stored: Any) -> bool:
    return isinstance(stored, dict) and len(stored) == 1 and JSON_MARKER in stored


def _encrypt(key_id: str, data: bytes, context: str) -> bytes:
    nonce = os.urandom(_NONCE_BYTES)
    aead, associated = cipher(key_id), context.encode(errors="surrogatepass")
    try:
        return nonce + aead.encrypt(nonce, data, associated)
    except ValueError:
        if data:
            raise
        return nonce + aead.encrypt(nonce, _EMPTY_MARK, associated + _EMPTY_MARK)


def _decrypt(key_id: str, encrypted: bytes, context: str) -> bytes:
    if key_id not in conf.current().encryption.keys:
        raise DecryptionFailed(
            f"A value of {short_repr(context)} is encrypted with the key {short_repr(key_id, 40)}, "
            "which COORDINATION['ENCRYPTION']['KEYS'] does not list. Add that key."
        )
    aead, associated = cipher(key_id), context.encode(errors="surrogatepass")
    nonce, ciphertext = encrypted[:_NONCE_BYTES], encrypted[_NONCE_BYTES:]
    if len(ciphertext) <= _TAG_BYTES + 1 and _is_empty(aead, nonce, ciphertext, associated):
        return b""
    if len(ciphertext) <= _TAG_BYTES:
        raise _damaged(context, key_id)
    try:
        return aead.decrypt(nonce, ciphertext, associated)
    except Exception:  # noqa: BLE001  importing InvalidTag here would slow down every call
        raise _damaged(context, key_id) from None


def _is_empty(aead: AESGCMSIV, nonce: bytes, ciphertext: bytes, associated: bytes) -> bool:
    """Return whether `ciphertext` holds an empty value, by encrypting one with the same nonce.

    Some versions of OpenSSL cannot decrypt one: they reject its tag, and accept a tag of zeros.
    """
    mark = _EMPTY_MARK if len(ciphertext) > _TAG_BYTES else b""
    try:
        return hmac.compare_digest(ciphertext, aead.encrypt(nonce, mark, associated + mark))
    except ValueError:
        return False


def _damaged(context: str, key_id: str = "") -> DecryptionFailed:
    wrong_key = f", or the key {key_id!r} is not the one that encrypted it" if key_id else ""
    return DecryptionFailed(
        f"A value of {short_repr(context)} cannot be decrypted: it is damaged or was copied from "
        f"elsewhere{wrong_key}. Check COORDINATION['ENCRYPTION']['KEYS'], or restore the value."
    )


@conf.cached
def cipher(key_id: str) -> AESGCMSIV:
    """Return the cipher of a configured key. Raises ImproperlyConfigured without `cryptography`."""
    with CRYPTOGRAPHY.needed_by("COORDINATION['ENCRYPTION']"):
        from cryptography.hazmat.primitives.ciphers.aead import AESGCMSIV
    return AESGCMSIV(conf.current().encryption.keys[key_id])
