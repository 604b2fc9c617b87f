"""Encrypts and decrypts the bodies, headers and error texts of messages.

A message is bound to its id and its queue, and an error text to the queue in which the attempt
failed. `move_permits` explains how both still open after a move.
"""

import json
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import lru_cache
from typing import Any

from django.utils.translation import gettext

from coordination.exceptions import DecryptionFailed
from coordination.kernel import typed_values
from coordination.kernel.text_sanitizer import storable
from coordination.queues.core import encrypted_formats
from coordination.queues.core.declarations import DEAD_LETTER_SUFFIX
from coordination.queues.core.encrypted_formats import BoundCiphertext
from coordination.queues.core.types import (
    OutgoingMessage,
    PeekedMessage,
    ReservedMessage,
)
from coordination.queues.stores.move_permits import PermitStore, permitted_origins
from coordination.queues.stores.result_codes import LEASE_EXPIRED_ERROR
from coordination.security import encryption


@lru_cache(maxsize=4096)
def binding(*queues: str) -> str:
    """Return the names of the queues for which a value is encrypted, as a JSON list.

    The list is stored with the ciphertext.
    """
    return json.dumps(queues)


def encrypt_batch(batch: Sequence[OutgoingMessage], queue: str) -> Sequence[OutgoingMessage]:
    """Return the messages encrypted for `queue`, or unchanged if encryption is off.

    The ciphertext differs on every call. A caller that needs the batch's hash (`digest_of`) must
    therefore compute it from the unencrypted messages.
    """
    if (key_id := encryption.current_key_id()) is None:
        return batch
    queues = binding(queue)
    return [
        each._replace(
            body=encrypt_message(key_id, each.id, each.headers, each.body, queues), headers="{}"
        )
        for each in batch
    ]


def encrypt_message(key_id: str, id_: str, headers: str, body: str, queues: str) -> str:
    """Encrypt `headers` and `body` together, and return the text to store as the message's body."""
    data = encryption.encrypt_text(key_id, f"{headers}\n{body}", f"queue:{queues}:{id_}")
    return encrypted_formats.format_body(data, queues)


def decrypt_message(id_: str, stored: BoundCiphertext) -> tuple[str, str]:
    """Decrypt a message, and return its headers and its body as JSON. Raises DecryptionFailed.

    This does not check that the message belongs in the queue from which it was read.
    """
    clear = encryption.decrypt_text(stored.data, f"queue:{stored.queues}:{id_}")
    headers, _, body = clear.partition("\n")
    return headers, body


def encrypt_error(text: str, *, exception: str, queues: str) -> str:
    """Encrypt an error text if encryption is on. The class name `exception` stays readable."""
    if (key_id := encryption.current_key_id()) is None or not text:
        return text
    data = encryption.encrypt_text(key_id, text, f"queue-error:{queues}")
    return encrypted_formats.format_error(exception, data, queues)


def decrypt_error(stored: BoundCiphertext) -> str:
    """Decrypt an error text, without checking which queue it is in. Raises DecryptionFailed."""
    return encryption.decrypt_text(stored.data, f"queue-error:{stored.queues}")


def readable_error(stored: str) -> str:
    """Return the error text in an event or a record, or why it cannot be decrypted. Not masked."""
    if stored == LEASE_EXPIRED_ERROR:
        return gettext("The consumer did not finish in time: its lease expired.")
    if (parsed := encrypted_formats.parse_error(stored)) is None:
        return stored
    try:
        return storable(decrypt_error(parsed[1]))
    except DecryptionFailed as error:
        return f"{parsed[0]} {encryption.placeholder(error)}".lstrip()


def decode_for_peek(stored: str) -> Any:
    """Decode a stored JSON body. If it is encrypted, return the ciphertext to decrypt later."""
    return encrypted_formats.parse_body(stored) or typed_values.unwrap(json.loads(stored))


class MessageDecryptor:
    """Decrypts the messages that one call read from a queue, and checks that they belong there.

    For a message that was encrypted for another queue, the methods ask the store whether the move
    was permitted. They can therefore raise the store's errors.
    """

    def __init__(self, store: PermitStore, queue: str) -> None:
        self._store, self._queue = store, queue
        self._own = (binding(queue), binding(queue.removesuffix(DEAD_LETTER_SUFFIX)))
        self._origins: set[str] | None = None

    def reserved(self, message: ReservedMessage) -> ReservedMessage:
        """Return a reserved message, decrypted. Raises DecryptionFailed."""
        if message.error:
            message = message._replace(error=self.error(message.error))
        if (stored := encrypted_formats.parse_body(message.body)) is None:
            return message
        headers, body = self._message(message.id, stored)
        return message._replace(body=body, headers=headers)

    def peeked(self, messages: Iterable[PeekedMessage]) -> list[PeekedMessage]:
        """Decrypt the messages that `peek` read. If one cannot be decrypted, its body says why."""
        return [self._peeked(each) for each in messages]

    def _peeked(self, message: PeekedMessage) -> PeekedMessage:
        if message.error:
            message = replace(message, error=self.error(message.error))
        if not isinstance(message.body, BoundCiphertext):
            return message
        try:
            clear = self._message(message.id, message.body)
        except DecryptionFailed as error:
            return replace(message, body=encryption.placeholder(error))
        headers, body = (typed_values.unwrap(json.loads(each)) for each in clear)
        return replace(message, headers=headers, body=body)

    def _message(self, id_: str, stored: BoundCiphertext) -> tuple[str, str]:
        try:
            clear = decrypt_message(id_, stored)
        except DecryptionFailed as error:
            raise self._failure(id_, str(error)) from None
        if not self._belongs_here(stored):
            raise self._failure(
                id_,
                f"It was encrypted for {stored.queues}, and no process with the keys has moved "
                "messages from there to this queue. Move it back, or purge it.",
            )
        return clear

    def error(self, text: str) -> str:
        """Decrypt the error text of a message's failed attempt.

        If that fails, return only the unencrypted part, so that the message can still be delivered.
        """
        if (parsed := encrypted_formats.parse_error(text)) is None:
            return text
        with suppress(DecryptionFailed):
            clear = decrypt_error(parsed[1])
            if self._belongs_here(parsed[1]):
                return clear
        return encrypted_formats.without_ciphertext(text)

    def _belongs_here(self, authenticated: BoundCiphertext) -> bool:
        if authenticated.queues in self._own:
            return True
        if self._origins is None:
            self._origins = permitted_origins(self._store, self._queue)
        return not self._origins.isdisjoint(json.loads(authenticated.queues))

    def _failure(self, id_: str, cause: str) -> DecryptionFailed:
        return DecryptionFailed(
            f"Message {id_} of queue {self._queue!r} cannot be decrypted, and is kept. {cause}",
            name=self._queue,
        )
