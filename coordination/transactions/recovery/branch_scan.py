"""The position of a scan for expired rows, through a table that is ordered by branch gid."""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from datetime import datetime

from django.db.models import Q

from coordination.runtime import clock

_TIMED_GID = re.compile(r"(?P<prefix>cc:.+-)(?P<seconds>[0-9a-f]{8})-[0-9a-f]{16}:")


@dataclass(slots=True)
class BranchScan:
    """Pages through a table once. `remaining` selects the rows that are still to be read."""

    remaining: Q = field(default_factory=Q)
    is_done: bool = False

    def advance(self, last_gid: str | None, horizon: datetime) -> None:
        """Move past a page. If it ends after `horizon`, skip the node's later transactions.

        A node's gids sort by time, except those of transactions with an idempotency key.
        `last_gid` is None for the last page.
        """
        if last_gid is None:
            self.is_done = True
            return
        self.remaining = Q(branch_gid__gt=last_gid)
        timed = _TIMED_GID.match(last_gid)
        if timed and int(timed["seconds"], 16) > horizon.timestamp():
            now_s = clock.time_ms() // 1000
            self.remaining &= Q(branch_gid__gt=f"{timed['prefix']}{now_s:08x}")
