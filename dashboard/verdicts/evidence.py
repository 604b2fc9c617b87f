"""Display labels for the evidence that auditors store with the result of checking a guarantee."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from django.utils.translation import gettext_lazy as _

from coordination.translatable import Text

from ..format.humanize import number
from ..format.timestamps import epoch_ms

_LABELS: Final[dict[str, Text]] = {
    "unaudited": _("Finished, not yet audited"),
    "unseen_branches": _("Branches in unreachable databases"),
    "in_doubt_total": _("Prepared, unfinished branches"),
    "grants": _("Grants"),
    "released": _("Released"),
    "expired": _("Expired"),
    "forced": _("Force-released"),
    "releases_refused": _("Releases rejected"),
    "stale_writes_refused": _("Stale writes rejected"),
    "last_grant_at": _("Last grant"),
    "changes": _("Changes"),
    "op_ids": _("Op ids"),
    "by_hand": _("Manual changes"),
    "compared_with_stores": _("Compared with stores"),
    "not_compared": _("Not compared"),
    "stores_not_seen": _("Stores not monitored"),
    "last_change_at": _("Last change"),
    "queues": _("Queues"),
    "events": _("Events"),
    "taken": _("Reserved"),
    "acked": _("Acked"),
    "refused": _("Stale receipts rejected"),
    "reads_in_the_last_hour": _("Reads in the last hour"),
    "oldest_of_them": _("Stalest read"),
    "greatest_bound": _("Largest bound"),
    "above_their_bound": _("Reads above their bound"),
    "compared_with_redis": _("Compared with Redis"),
    "processes": _("Processes"),
    "last_read_at": _("Last read"),
    "gaps": _("Gaps in the events"),
    "last_gap_at": _("Last gap"),
    "unreadable": _("Unreadable events"),
    "findings_left_out": _("Violations not stored"),
    "behind": _("Events not yet checked"),
    "unimported": _("Events not yet imported"),
}


def evidence_facts(evidence: Mapping[str, Any]) -> list[dict[str, Any]]:
    """Return the numbers and strings in a verdict's evidence, as dicts for display.

    Each dict has a `label`, and either a `text` or a timestamp in `ms`.
    """
    names = [name for name in dict.fromkeys([*_LABELS, *evidence]) if name != "also"]
    return [
        _fact(name, value)
        for name in names
        if isinstance(value := evidence.get(name), int | float | str) and value != ""
    ]


def _fact(name: str, value: float | str) -> dict[str, Any]:
    label = _LABELS.get(name, name)
    if name in _LABELS and name.endswith("_at") and isinstance(value, str):
        return {"label": label, "text": "", "ms": epoch_ms(value)}
    return {"label": label, "text": number(value) if isinstance(value, int) else value, "ms": None}
