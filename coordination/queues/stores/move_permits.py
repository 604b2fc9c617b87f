"""Records between which queues encrypted messages may move.

An encrypted message is bound to the queue that it was published to. Stores move messages without
a key, so the binding cannot change with the move. Instead the client first saves a permit for the
two queues, which only a key holder can create. A message then opens in its own queue, and in every
queue that a chain of permits leads to. The step from a queue to its ".dlq" needs no permit, and
neither does a redrive, which returns messages to a queue that they were already in.
"""

import json
from typing import Protocol

from coordination import conf
from coordination.exceptions import DecryptionFailed
from coordination.queues.core.declarations import DEAD_LETTER_SUFFIX
from coordination.queues.core.types import Declaration
from coordination.security import encryption


class PermitStore(Protocol):
    """The queue store methods for permits, which let encrypted messages move between two queues."""

    def permits(self, queue: str) -> dict[str, str]:
        """Return the permits that let encrypted messages move into `queue`, by source queue."""

    def save_permit(self, queue: str, source: str, permit: str) -> None:
        """Save or replace the permit for moving encrypted messages from `source` to `queue`."""


def permit_move(store: PermitStore, source: str, target: str) -> None:
    """Save a permit that lets messages of the queue `source` be decrypted in the queue `target`.

    Does nothing if no encryption keys are configured.
    """
    # Use the first key even while ENCRYPT is false, because encrypted messages may still exist.
    key_id = next(iter(conf.current().encryption.keys), None)
    if key_id is None or target == source + DEAD_LETTER_SUFFIX:
        return
    saved = store.permits(target).get(source, "")
    if encryption.key_id_of_text(saved) != key_id or not is_valid(saved, source, target):
        # Only the context matters, but not every OpenSSL can read an empty text.
        permit = encryption.encrypt_text(key_id, "permit", _context(source, target))
        store.save_permit(target, source, permit)


def permit_dead_letters(store: PermitStore, queue: Declaration) -> None:
    """Save a permit that lets the messages of `queue` be decrypted in its dead-letter queue."""
    if queue.dead_letter is not None:
        permit_move(store, queue.name, queue.dead_letter)


def permitted_origins(store: PermitStore, queue: str) -> set[str]:
    """Return `queue` and the queues whose encrypted messages are permitted to move into it."""
    origins, pending = {queue}, [queue]
    while pending:
        target = pending.pop()
        permits = store.permits(target)
        sources = {source for source in permits if is_valid(permits[source], source, target)}
        sources.add(target.removesuffix(DEAD_LETTER_SUFFIX))
        pending += sources - origins
        origins |= sources
    return origins


def is_valid(permit: str, source: str, target: str) -> bool:
    """Return whether `permit` lets encrypted messages move from queue `source` to `target`.

    The permit must have been made with one of the configured encryption keys.
    """
    try:
        encryption.decrypt_text(permit, _context(source, target))
    except DecryptionFailed:
        return False
    return True


def _context(source: str, target: str) -> str:
    return f"queue-move:{json.dumps([source, target])}"
