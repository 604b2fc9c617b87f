"""Turn the findings that show lost rows into one loss for each database. No I/O."""

from collections.abc import Sequence
from datetime import datetime

from coordination.base.observer.losses.reports import VERDICTS, Loss, LossKind, database_subject
from coordination.transactions.observe.checker import AtomicityFinding, AtomicityViolationKind

_LOST_ROWS = (
    AtomicityViolationKind.MISSING_WITNESS,
    AtomicityViolationKind.CONFIRM_MISSING,
    AtomicityViolationKind.CANCEL_MISSING,
    AtomicityViolationKind.ACTION_MISSING,
    AtomicityViolationKind.COMPENSATION_MISSING,
    AtomicityViolationKind.ROW_MISSING,
)


def losses_of(findings: Sequence[AtomicityFinding], *, coordinator: str) -> list[Loss]:
    """Return the losses that new findings prove. `coordinator` is a database alias."""
    by_database: dict[str, dict[str, str | None]] = {}
    for each in findings:
        if each.kind in _LOST_ROWS:
            torn = by_database.setdefault(each.evidence.get("database", coordinator), {})
            torn[each.gid] = each.evidence.get("decided_at") or each.evidence.get("written_at")
    return [
        Loss(
            database_subject(using),
            LossKind.DELETED,
            since=min((datetime.fromisoformat(at) for at in torn.values() if at), default=None),
            lost={"transactions": len(torn)},
            unproven=(VERDICTS["transaction"],),
            names=[("transaction", gid) for gid in torn],
        )
        for using, torn in by_database.items()
    ]
