"""Lets an operator acknowledge the violations that auditors found, giving a name and a reason."""

from __future__ import annotations

from collections.abc import Sequence

from django.db.models.functions import Now

from coordination import conf
from coordination.base.admin.reasons import require_actor, require_reason
from coordination.base.observer.records import Violation
from coordination.connections.django_db.orm_isolation import read_committed
from coordination.kernel.text_sanitizer import note_text
from coordination.security.audit.actions import Action
from coordination.security.audit.api import intervention
from coordination.security.audit.results import ActionCounts


def acknowledge(violations: Sequence[int], *, actor: str, reason: str) -> int:
    """Acknowledge violations by id. Return how many of them had not been acknowledged before.

    The violations stay on record. From the auditor's next pass, they no longer make the verdict
    VIOLATED. Raises InvalidArgument without an actor, or without a reason of at least ten
    characters.
    """
    violations = list(violations)
    name = ", ".join(map(str, violations))
    with intervention(
        Action.ACKNOWLEDGE_VIOLATION, object="violation", name=name, actor=actor, reason=reason
    ) as record:
        require_actor(actor)
        require_reason(reason)
        actor, reason = note_text(actor, what="actor"), note_text(reason, what="reason")
        using = conf.current().transactions.using
        selected = Violation.objects.using(using).filter(id__in=violations, acknowledged_at=None)
        with read_committed(using):
            subjects = set(selected.select_for_update().values_list("gid", flat=True))
            count = selected.update(
                acknowledged_at=Now(), acknowledged_by=actor, acknowledged_reason=reason
            )
        record.after = {"acknowledged": count}
        record.changed_ids = sorted(subjects)
        record.counts = ActionCounts(changed=count)
        return count
