"""Display labels for the evidence that auditors store with the result of checking a guarantee."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final

from django.utils.functional import lazy
from django.utils.translation import gettext_lazy as _

from coordination.base.observer.guarantee_checks.comparisons import (
    Comparison,
    saved_comparisons,
)
from coordination.base.observer.guarantee_checks.slow_passes import saved_slow_passes
from coordination.security.redaction import redact_text
from coordination.translatable import Text

from ..format.humanize import duration, number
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
    "dropped": _("Pruned before the audit"),
    "unreadable": _("Unreadable events"),
    "findings_left_out": _("Violations not stored"),
    "behind": _("Events not yet checked"),
    "unimported": _("Events not yet imported"),
}
_VIOLATION_LABELS: Final[dict[str, Text]] = {
    "at": _("Time"),
    "version": _("Version"),
    "id": _("Op id"),
    "store": _("In the store"),
    "events": _("According to the events"),
    "left": _("After the previous change"),
    "began": _("Start of this change"),
    "base": _("Baseline value"),
    "sum": _("Sum of the changes"),
    "amount": _("Amount"),
    "after": _("New value"),
    "minimum": _("Minimum"),
    "maximum": _("Maximum"),
    "holds": _("Grants"),
    "token": _("Token"),
    "last": _("Previous token"),
    "census": _("Message counts"),
    "message": _("Message"),
    "messages": _("Messages"),
    "event": _("Event"),
    "had": _("Previous delivery"),
    "taken": _("New delivery"),
    "acked": _("Acked"),
    "process": _("Process"),
    "key": _("Key"),
    "read": _("Version read"),
    "newest": _("Newest version"),
    "read_at_us": _("Time of the read (µs)"),
    "written_at_us": _("Time of the write (µs)"),
    "bound_us": _("Staleness bound (µs)"),
    "error_us": _("Clock error (µs)"),
    "asked": _("Notification missed"),
    "acknowledged": _("Acknowledged"),
    "journal": _("In the journal"),
    "dead": _("Dead letters"),
    "missing": _("Missing"),
    "oldest_s": _("Age of the oldest (s)"),
    "database": _("Database"),
    "transaction": _("Transaction"),
    "branch_gid": _("Branch"),
    "participant": _("Participant"),
    "mode": _("Mode"),
    "form": _("Branch type"),
    "outcome": _("Outcome"),
    "vote": _("Vote"),
    "actual": _("Branch outcome"),
    "reason": _("Reason"),
    "witness": _("Witness row"),
    "barrier": _("Barrier rows"),
    "prepared": _("Prepared now"),
    "age_s": _("Time prepared (s)"),
    "ended": _("Transaction finished"),
    "found_in": _("Found in"),
    "written_at": _("Time of the write"),
    "decided_at": _("Time of the decision"),
    "finished_at": _("Time of completion"),
    "first_version": _("First version"),
    "last_version": _("Newest version"),
    "outcomes_in_events": _("Outcomes in the events"),
}
_seconds: Callable[[float], Text] = lazy(lambda seconds: duration(round(seconds * 1000)), str)


def evidence_facts(evidence: Mapping[str, Any]) -> list[dict[str, Any]]:
    """Return the numbers and strings in a verdict's evidence, as dicts for display.

    Each dict has a `label`, and either a `text` or a timestamp in `ms`. Entries without a label
    are the auditor's own bookkeeping.
    """
    return [
        _fact(name, value)
        for name in _LABELS
        if isinstance(value := evidence.get(name), int | float | str) and value != ""
    ]


def violation_facts(evidence: Mapping[str, Any]) -> list[tuple[Text, Any]]:
    """Return the label and the value of each entry in a violation's evidence."""
    return [
        (_VIOLATION_LABELS.get(name) or name.replace("_", " ").capitalize(), value)
        for name, value in evidence.items()
    ]


def comparison_facts(evidence: Mapping[str, Any]) -> list[list[dict[str, Any]]]:
    """Return, for each store, what was compared and when, in the form of `evidence_facts`."""
    slow_passes = saved_slow_passes(evidence)
    return [_comparison(each, slow_passes.get(each.store)) for each in saved_comparisons(evidence)]


def _comparison(each: Comparison, slow_pass: Comparison | None) -> list[dict[str, Any]]:
    values: list[tuple[Text, Any]] = [
        (_("Store"), each.store),
        (_("Last comparison"), each.batch_at_s or _("never")),
    ]
    if each.all_since_s is not None:
        since = _("Recent records compared since") if slow_pass else _("All compared since")
        values += [
            (_("Records in the last full round"), number(each.names)),
            (since, each.all_since_s),
            (_("Length of that round"), _seconds(each.round_s) if each.round_s else _("one pass")),
        ]
    if each.done:
        values.append((_("Records in the current round"), number(each.done)))
    values.append((_("Maximum age of a comparison"), _seconds(each.within_s)))
    if slow_pass is not None:
        older_since = slow_pass.all_since_s or _("first pass in progress")
        values.append((_("Older records compared since"), older_since))
        if slow_pass.done:
            values.append((_("Records in the current slow pass"), number(slow_pass.done)))
    if each.error:
        values.append((_("Error"), redact_text(each.error)))
    return [
        {"label": label, "text": "", "ms": round(value * 1000)}
        if isinstance(value, int | float)
        else {"label": label, "text": value, "ms": None}
        for label, value in values
    ]


def _fact(name: str, value: float | str) -> dict[str, Any]:
    label = _LABELS[name]
    if name.endswith("_at") and isinstance(value, str):
        return {"label": label, "text": "", "ms": epoch_ms(value)}
    return {"label": label, "text": number(value) if isinstance(value, int) else value, "ms": None}
