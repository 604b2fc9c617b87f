"""What an operator may do to a verdict: acknowledge violations, with a name and a reason."""

from __future__ import annotations

from collections.abc import Sequence

from django.db.models.functions import Now

from coordination import conf
from coordination.connections.orm_isolation import read_committed
from coordination.intervening.reasons import require_actor, require_reason
from coordination.kernel.texts import note_text
from coordination.observing.records import Violation


def acknowledge(violations: Sequence[int], *, actor: str, reason: str) -> int:
    """Close open violations by id; the verdict turns with the auditor's next pass.

    Returns how many were open. They stay on record and are counted as acknowledged.
    Raises InvalidArgument without an actor or a reason of at least ten characters.
    """
    require_actor(actor)
    require_reason(reason)
    actor, reason = note_text(actor, what="actor"), note_text(reason, what="reason")
    using = conf.current().transactions.using
    found = Violation.objects.using(using).filter(id__in=violations)
    with read_committed(using):
        return found.filter(acknowledged_at__isnull=True).update(
            acknowledged_at=Now(), acknowledged_by=actor, acknowledged_reason=reason
        )
