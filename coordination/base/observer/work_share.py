"""Divides the work among the running observers of one node.

Each observer renews a `Cursor` row every second, and takes its share from its rank among the live
rows. This only avoids duplicate work: if two observers disagree, the compare-and-set on a shard's
cursor still lets only one of them commit.
"""

from __future__ import annotations

import logging
import secrets
from typing import Final
from zlib import crc32

from coordination import conf
from coordination.base.observer.stored_format import READABLE_FORMAT
from coordination.connections.django_db import database
from coordination.connections.django_db.database import Statement
from coordination.runtime import clock

logger = logging.getLogger(__name__)

TAKEOVER_S: Final = 5
"""The seconds after which the others take over the share of an observer that has stopped."""

LIVE_OBSERVERS: Final = f"""(SELECT array_agg(name ORDER BY name) FROM concord_cursor
    WHERE starts_with(name, 'observer:') AND updated_at >= now() - interval '{TAKEOVER_S} s')
"""  # noqa: S608
# `seq` is the newest format that the observer reads.
_RENEW: Final = """
INSERT INTO concord_cursor (name, seq, epoch) VALUES (%s, %s, %s)
ON CONFLICT (name) DO UPDATE SET updated_at = clock_timestamp()
"""
_DELETE_EXPIRED: Final = f"""
DELETE FROM concord_cursor WHERE name = ANY(ARRAY(
    SELECT name FROM concord_cursor
    WHERE starts_with(name, 'observer:')
        AND updated_at < clock_timestamp() - interval '{TAKEOVER_S} s'
    FOR UPDATE SKIP LOCKED))
"""  # noqa: S608
_MEMBERS: Final = """
SELECT name FROM concord_cursor WHERE starts_with(name, 'observer:') AND epoch = %s ORDER BY name
"""
_LEAVE: Final = "DELETE FROM concord_cursor WHERE name = %s"


class WorkShare:
    """Decides which event shards and background jobs this observer handles when several run.

    Until the first `refresh`, this observer handles all of them.
    """

    def __init__(self, using: str) -> None:
        # The names sort by age, so that a restart does not move the share of an older observer.
        self._using, self.name = using, f"observer:{clock.time_ns():020}:{secrets.token_hex(6)}"
        # One attribute, because other threads read it.
        self._rank_and_count = (0, 1)

    def shards(self, total: int) -> list[int]:
        """Return this observer's shards, out of those from 0 to `total` - 1."""
        rank, count = self._rank_and_count
        return list(range(rank, total, count))

    def has_job(self, name: str) -> bool:
        """Return whether this observer runs the job `name`, which is not divided into shards."""
        rank, count = self._rank_and_count
        return crc32(name.encode()) % count == rank

    def refresh(self) -> None:
        """Record that this observer is alive, and recompute its share of the observers' work.

        Raises the errors of `database.run`.
        """
        node = conf.current().node
        *_, members = database.run(
            self._using,
            Statement(_RENEW, (self.name, READABLE_FORMAT, node)),
            Statement(_DELETE_EXPIRED),
            Statement(_MEMBERS, (node,)),
        )
        rank, count = members.rows.index((self.name,)), len(members.rows)
        if (rank, count) != self._rank_and_count:
            logger.info("sharing the work as observer %d of %d", rank + 1, count)
        self._rank_and_count = rank, count

    def leave(self) -> None:
        """Unregister this observer, so that the others take over its work.

        They would otherwise wait for its heartbeat to time out.

        Raises the errors of `database.run`.
        """
        database.run(self._using, Statement(_LEAVE, (self.name,)))
