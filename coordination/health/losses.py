"""Lists the lost and the abandoned data for an operator, and acknowledges it."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from itertools import groupby
from operator import itemgetter
from typing import Any, Final

from coordination import conf
from coordination.base.admin.reasons import require_actor, require_reason
from coordination.connections.django_db import database
from coordination.connections.django_db.database import Statement
from coordination.exceptions import InvalidArgument
from coordination.health.abandoned import review
from coordination.health.abandoned.history import MOVE_ID_PREFIX
from coordination.health.rules.abandoned_problems import abandoned_problem
from coordination.health.rules.loss_problems import COLUMNS, summarize
from coordination.health.sql import sql_ms
from coordination.health.types import Cause, Problem
from coordination.kernel.reprs import short_repr
from coordination.kernel.text_sanitizer import note_text
from coordination.security.audit.actions import Action
from coordination.security.audit.api import intervention
from coordination.security.audit.results import ONE_CHANGE, ONE_SKIPPED, ActionCounts

_READ: Final = f"""
SELECT to_json(report)::text FROM (
    SELECT {COLUMNS}, {sql_ms("acknowledged_at")} AS acknowledged_ms, acknowledged_by,
        acknowledged_reason
    FROM concord_loss WHERE {{}}) AS report ORDER BY store, id
"""  # noqa: S608
_OF_INCIDENT: Final = """EXISTS (SELECT FROM concord_incident i WHERE i.id = %s AND subject = store
    AND found_at <= coalesce(ended_at, 'infinity')
    AND coalesce(acknowledged_at, 'infinity') > started_at)"""
# The count differs if a report with a lower id was committed after the operator's read.
_ACKNOWLEDGE: Final = """
WITH seen AS MATERIALIZED (
    SELECT id FROM concord_loss WHERE store = %s AND id <= %s AND acknowledged_at IS NULL
    ORDER BY id FOR UPDATE
)
UPDATE concord_loss SET acknowledged_at = now(), acknowledged_by = %s, acknowledged_reason = %s
WHERE id IN (SELECT id FROM seen) AND (SELECT count(*) FROM seen) = %s
"""
# A tracker would close the incident only later, and so merge the next loss into it.
_END_INCIDENT: Final = f"""
UPDATE concord_incident SET ended_at = now()
WHERE cause = '{Cause.DATA_LOST}' AND subject = %s AND ended_at IS NULL
    AND NOT EXISTS (SELECT FROM concord_loss WHERE store = subject AND acknowledged_at IS NULL)
"""  # noqa: S608


@dataclass(frozen=True, slots=True)
class StoreLoss:
    """Some reports of one store, oldest first, and their summary."""

    problem: Problem
    reports: Sequence[Mapping[str, Any]]

    @property
    def is_move(self) -> bool:
        """Whether changed settings have abandoned the data. Such a loss has no reports."""
        return self.problem.cause is Cause.DATA_ABANDONED

    @property
    def seen(self) -> str:
        """Identifies the unacknowledged reports for `acknowledge_loss`. Empty if there are none."""
        if self.is_move:
            return str(self.problem.params["id"])
        ids = [each["id"] for each in self.reports if each["acknowledged_ms"] is None]
        return f"{ids[-1]}-{len(ids)}" if ids else ""


def read_losses(*, incident: int | None = None) -> list[StoreLoss]:
    """Return the unacknowledged losses, or the loss of one `data_lost` incident."""
    if incident is None:
        statement = Statement(_READ.format("acknowledged_at IS NULL"))
    else:
        statement = Statement(_READ.format(_OF_INCIDENT), (incident,))
    (result,) = database.run(conf.current().transactions.using, statement)
    rows = [database.load_json(text) for (text,) in result.rows]
    groups = [list(reports) for _, reports in groupby(rows, itemgetter("store"))]
    return [StoreLoss(Problem.from_raw(summarize(reports)), reports) for reports in groups]


def read_moves(*, fresh: bool) -> list[StoreLoss]:
    """Return the data that changed settings have abandoned. With `fresh`, count it again."""
    found = review.find_abandoned(fresh=fresh, started_ms=conf.STARTED_MS)
    return [StoreLoss(Problem.from_raw(abandoned_problem(data)), reports=()) for data in found]


def acknowledge_loss(store: str, seen: str, *, actor: str, reason: str) -> int:
    """Acknowledge the reports or the move that `StoreLoss.seen` identified. Return their number.

    Later reports stay open. Return 0 if those reports have changed or are acknowledged already.
    Raises InvalidArgument for a malformed `seen`, actor or reason.
    """
    with intervention(
        Action.ACKNOWLEDGE_LOSS, object="store", name=store, actor=actor, reason=reason
    ) as record:
        require_actor(actor)
        require_reason(reason)
        if seen.startswith(MOVE_ID_PREFIX):
            move = review.acknowledge_move(store, seen)
            if move is None:
                record.after = {"acknowledged": 0}
                record.counts = ONE_SKIPPED
                return 0
            record.before = {"address": move.address, **move.counts}
            record.after = {"acknowledged": 1}
            record.counts = ONE_CHANGE
            return 1
        if not store.isprintable() or not re.fullmatch("[0-9]{1,18}-[0-9]{1,9}", seen):
            raise InvalidArgument(
                f"{short_repr(seen)} does not identify a loss of {short_repr(store)}. Use the "
                "value that `concord losses` prints, such as 12-3."
            )
        last, count = map(int, seen.split("-"))
        note = note_text(actor, what="actor"), note_text(reason, what="reason")
        updated, _ = database.run(
            conf.current().transactions.using,
            Statement(_ACKNOWLEDGE, (store, last, *note, count)),
            Statement(_END_INCIDENT, (store,)),
        )
        acknowledged = int(updated.status.split()[1])
        record.after = {"acknowledged": acknowledged}
        record.counts = ActionCounts(changed=acknowledged) if acknowledged else ONE_SKIPPED
        return acknowledged
