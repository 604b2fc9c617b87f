"""Records an operator's change of a counter in the audit log."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any

from coordination.base.admin.reasons import require_actor, require_reason
from coordination.security.audit.actions import Action
from coordination.security.audit.api import RunningIntervention, intervention


@contextmanager
def manual_change(
    action: Action, name: str, before: Mapping[str, Any], *, actor: str, reason: str
) -> Iterator[RunningIntervention]:
    """Record the block as one action. Raises InvalidArgument without an actor or a reason."""
    with intervention(
        action, object="counter", name=name, actor=actor, reason=reason, before=before
    ) as record:
        require_actor(actor)
        require_reason(reason)
        yield record
