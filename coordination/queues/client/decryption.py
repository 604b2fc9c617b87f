"""Decrypts reserved messages. One that cannot be decrypted is nacked, and reaches no handler."""

import logging
from collections.abc import Sequence

from coordination.exceptions import CoordinationError, DecryptionFailed
from coordination.queues.client import acknowledgements
from coordination.queues.core.types import Declaration, ReservedMessage, Settlement
from coordination.queues.stores.message_encryption import MessageDecryptor
from coordination.queues.stores.protocol import QueueStore

logger = logging.getLogger(__name__)


def decrypt_or_nack(
    store: QueueStore, declared: Declaration, messages: Sequence[ReservedMessage]
) -> tuple[list[ReservedMessage], DecryptionFailed | None]:
    """Decrypt `messages`. Return those that could be decrypted, and the last error, if any.

    The others are nacked, which counts as a failed attempt. Each is retried with backoff, possibly
    by a consumer that has its key, and is finally dead-lettered.
    """
    decryptor = MessageDecryptor(store, declared.name)
    readable, failure = [], None
    nacks: list[Settlement] = []
    for each in messages:
        try:
            readable.append(decryptor.reserved(each))
        except DecryptionFailed as error:
            failure = error
            logger.error("%s", error)  # noqa: TRY400  the traceback adds nothing
            nacks += acknowledgements.for_nack(declared, [each.receipt], delay=None, error=error)
    try:
        acknowledgements.try_settle(store, declared, nacks)
    except CoordinationError as error:
        logger.warning(
            "queue %s: could not nack %s unreadable messages; they will be redelivered when "
            "their leases expire: %s",
            declared.name,
            len(nacks),
            error,
        )
    return readable, failure
