"""Finds the latest rows of a state through the index on `due_us`."""

from collections.abc import Iterable
from itertools import pairwise
from typing import Any, NamedTuple

from django.db.models import QuerySet

from coordination import conf
from coordination.celery_outbox.core.loss_rules import NEVER
from coordination.celery_outbox.core.states import WITH_ERROR, CeleryState
from coordination.celery_outbox.row_changes import messages
from coordination.celery_outbox.tables import CeleryMessage


class EndedSample(NamedTuple):
    """Queries for the rows that have ended since some time."""

    parts: list[QuerySet[CeleryMessage]]
    complete_from_us: int
    """Earlier rows are left out by the limit. It is 0 if none is."""

    def rows(self, *columns: str) -> list[Any]:
        """Read these columns as named tuples."""
        return [row for part in self.parts for row in part.values_list(*columns, named=True)]


def by_due(using: str, state: CeleryState) -> QuerySet[CeleryMessage]:
    """Return the rows of a state in the order of the index."""
    return messages(using).filter(state=state).order_by("due_us")


def ended_since(
    using: str, states: Iterable[CeleryState], *, since_us: int, now_us: int, limit: int
) -> EndedSample:
    """Return about the latest `limit` rows of each of these `ENDED` states.

    Such a row is due at a fixed time after its end. That time differs if the row keeps an error,
    or its message was sent twice. So there are several ranges, and none may crowd out another.
    """
    settings = conf.current()
    parts, complete_from_us = [], 0
    for state in states:
        latest = by_due(using, state).reverse()
        failed_ttl_ms = settings.celery_failed_ttl_ms if state in WITH_ERROR else 0
        ttls_us = sorted({ms * 1000 for ms in (settings.op_id_ttl_ms, failed_ttl_ms) if ms})
        ends_us = (now_us + ttl_us for ttl_us in ttls_us)
        for after_us, until_us in pairwise((since_us + ttls_us[0], *ends_us, NEVER)):
            candidates = latest.filter(due_us__gt=after_us, due_us__lte=until_us)
            # This reads only the index, and the second query then at most one row of the table.
            for due_us in candidates.values_list("due_us", flat=True)[limit : limit + 1]:
                cut = latest.filter(due_us=due_us).values_list("ended_us", flat=True).first() or 0
                complete_from_us = max(complete_from_us, cut if cut >= since_us else 0)
                candidates = latest.filter(due_us__gt=due_us, due_us__lte=until_us)
            parts.append(candidates.filter(ended_us__gte=since_us).order_by())
    return EndedSample(parts, complete_from_us)
