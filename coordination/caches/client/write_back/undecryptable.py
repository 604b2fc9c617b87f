"""Keeps the changes that a flusher cannot decrypt in the journal.

Such a change is not made a dead letter. Reads would then load the key's outdated row, and the next
write would replace the dead letter, although the change only lacked its encryption key.
"""

import logging
from collections.abc import Sequence

from coordination.caches.client.write_back.source_adapter import KeyChange
from coordination.caches.core.field_changes import union
from coordination.caches.core.types import cache_context
from coordination.caches.stores.redis.write_back.journal import JournalEntry, WriteBackJournal
from coordination.exceptions import DecryptionFailed
from coordination.security.encryption import decrypt_bytes

logger = logging.getLogger(__name__)


class DecryptionFilter:
    """Holds back the journal entries that this flusher cannot decrypt with its encryption keys."""

    def __init__(self, journal: WriteBackJournal) -> None:
        self._journal = journal
        self._logged: dict[int, int] = {}
        """For each shard, the number of the last entry that was logged as undecryptable."""

    def flushable(self, entries: Sequence[JournalEntry]) -> list[JournalEntry]:
        """Return the journal entries that can be written to the database now.

        An entry that cannot be decrypted blocks itself and the later entries of its shard. However,
        if the newest change of the same cache key can be decrypted, the entry is obsolete: it is
        skipped or given that value, and blocks nothing.
        """
        flushable, blocked = [], set()
        for entry in entries:
            if entry.shard in blocked:
                continue
            if (error := decryption_error(entry)) is None:
                flushable.append(entry)
            elif decryption_error(latest := self._journal.latest_change(entry)) is None:
                flushable.append(_superseded(entry, latest))
            else:
                blocked.add(entry.shard)
                self._log(entry, error)
        return flushable

    def _log(self, entry: JournalEntry, error: DecryptionFailed) -> None:
        if self._logged.get(entry.shard) != entry.number:
            self._logged[entry.shard] = entry.number
            logger.error(
                "Shard %d of a write-back journal is not flushed, and its changes are kept. %s "
                "If the value is lost, call set() or delete_row() for that cache key.",
                entry.shard,
                error,
            )


def _superseded(entry: JournalEntry, latest: JournalEntry) -> JournalEntry:
    is_only_creation = latest.is_update and not entry.is_update
    if is_only_creation or union(entry.fields, latest.fields) != latest.fields:
        return entry._replace(payload=latest.payload)
    return entry._replace(is_skipped=True)


def decryption_error(change: KeyChange) -> DecryptionFailed | None:
    """Return the reason why a change cannot be decrypted, or None if it can."""
    try:
        decrypt_bytes(change.payload or b"", cache_context(change.key))
    except DecryptionFailed as error:
        return error
    return None
