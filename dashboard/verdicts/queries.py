"""Queries for verdicts (the results of checking each guarantee) and for violations.

An outdated verdict is displayed as UNPROVEN, unless it is VIOLATED.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Final

from django.db.models import QuerySet
from django.utils.text import format_lazy
from django.utils.translation import gettext_lazy as _
from django.utils.translation import ngettext_lazy

from coordination.base.observer.records import Verdict, Violation
from coordination.base.observer.verdict_state import VerdictState
from coordination.security.redaction import redact_record
from coordination.translatable import Text

from ..database import records_alias
from ..event_log.changes import current_digest, until_changed
from ..format.guarantee_descriptions import ATOMICITY, GUARANTEES
from ..format.humanize import number
from ..format.links import object_url
from ..format.timestamps import epoch_ms
from ..limits import SLOW_REREAD_MS, VIOLATION_ROWS
from .evidence import comparison_facts, evidence_facts, violation_facts

# The auditors' reasons for a feature that was never used. Any other reason keeps a verdict visible.
_NEVER_USED: Final = frozenset(
    {
        "nothing has ended yet",
        "there has been no lock grant to check yet",
        "there has been no counter change to check yet",
        "no message has been published yet",
        "no copy has been read yet",
    }
)


@dataclass(frozen=True, slots=True, kw_only=True)
class VerdictRow:
    """The latest result of checking one guarantee. `checked_ms` is None before the first check."""

    name: str
    stored: VerdictState
    reason: Text
    checked: int
    violations: int
    acknowledged: int
    window_start_ms: int | None
    checked_ms: int | None
    period_ms: int
    evidence: Mapping[str, Any] = field(default_factory=dict)

    @property
    def title(self) -> Text:
        """The name of the guarantee."""
        return GUARANTEES[self.name].title

    @property
    def claim(self) -> Text:
        """The statement of the guarantee."""
        return GUARANTEES[self.name].claim

    @property
    def also(self) -> str:
        """An extra line of text that was stored with the check's result, or an empty string.

        For example, the check of caches totals the flushed, pending and rejected write-back writes.
        """
        return str(self.evidence.get("also", ""))

    @property
    def caption(self) -> Text:
        """How much was checked, such as "9,604 grants checked"."""
        text = GUARANTEES[self.name].checked(self.checked)
        checked = format_lazy(text, count=number(self.checked))
        if not self.acknowledged:
            return checked
        text = ngettext_lazy(
            "{checked}, {count} violation acknowledged",
            "{checked}, {count} violations acknowledged",
            self.acknowledged,
        )
        return format_lazy(text, checked=checked, count=number(self.acknowledged))

    @property
    def summary(self) -> Text:
        """One sentence that describes the last check's result, even if that check is outdated."""
        if self.stored is VerdictState.VIOLATED:
            text = ngettext_lazy(
                "{count} violation is open.", "{count} violations are open.", self.violations
            )
            return format_lazy(text, count=number(self.violations))
        if self.stored is VerdictState.HOLDS and self.acknowledged:
            text = _("No open violation, {count} acknowledged.")
            return format_lazy(text, count=number(self.acknowledged))
        if self.stored is VerdictState.HOLDS:
            sentence = GUARANTEES[self.name].holds(self.checked)
            return format_lazy(sentence, count=number(self.checked))
        if self.stored is VerdictState.CHECKING:
            return format_lazy(_("The auditor is catching up: {reason}."), reason=self.reason)
        return format_lazy(_("The guarantee is unproven: {reason}."), reason=self.reason)

    @property
    def facts(self) -> list[dict[str, Any]]:
        """The values that the auditor stored as evidence for this result, with display labels."""
        return evidence_facts(self.evidence)

    @property
    def comparisons(self) -> list[list[dict[str, Any]]]:
        """For each store, what the auditor compared with it and when, with display labels."""
        return comparison_facts(self.evidence)

    @property
    def is_blank(self) -> bool:
        """Whether there was never anything to check, nor a violation, loss, gap or outage."""
        if self.checked or self.violations or self.acknowledged:
            return False
        if self.evidence.get("last_gap_at") or self.evidence.get("overdue"):
            return False
        if self.checked_ms is None or self.stored is VerdictState.CHECKING:
            return True
        return self.stored is VerdictState.UNPROVEN and self.reason in _NEVER_USED

    def is_outdated_at(self, now_ms: int) -> bool:
        """Return whether the last check is more than two check periods old.

        Return False if the guarantee has never been checked.
        """
        return self.checked_ms is not None and now_ms - self.checked_ms > 2 * self.period_ms

    def state_at(self, now_ms: int, *, is_data_stale: bool = False) -> VerdictState:
        """Return the check result to display at `now_ms`.

        An outdated result becomes UNPROVEN, unless it is VIOLATED.
        """
        age_ms = None if self.checked_ms is None or is_data_stale else now_ms - self.checked_ms
        return self.stored.after(age_ms, period=self.period_ms)

    def to_json(self) -> dict[str, Any]:
        """Return the row as JSON data. The browser works out whether the verdict is outdated."""
        return {
            "name": self.name,
            "title": self.title,
            "claim": self.claim,
            "state": self.stored.value,
            "reason": self.reason,
            "checked": self.checked,
            "violations": self.violations,
            "acknowledged": self.acknowledged,
            "at": self.checked_ms,
            "period": self.period_ms,
            "since": self.window_start_ms,
            "also": self.also,
            "caption": self.caption,
            "summary": self.summary,
            "facts": self.facts,
            "comparisons": self.comparisons,
        }


@dataclass(frozen=True, slots=True, kw_only=True)
class ViolationDisplayRow:
    """One violation of a guarantee, with its evidence."""

    pk: int
    verdict: str
    gid: str
    """The affected object: a transaction's gid, or the key of a lock, counter, queue or cache."""
    branch_seq: int
    kind: str
    sentence: str
    found_ms: int
    evidence: Mapping[str, Any]
    acknowledged_ms: int | None
    acknowledged_by: str
    acknowledged_reason: str

    @property
    def facts(self) -> list[tuple[Text, Any]]:
        """The evidence, with display labels."""
        return violation_facts(self.evidence)

    @property
    def guarantee(self) -> Text:
        """The name of the violated guarantee."""
        return GUARANTEES[self.verdict].title

    @property
    def object(self) -> str:
        """The type of the affected object, such as "lock"."""
        return GUARANTEES[self.verdict].object

    @property
    def url(self) -> str:
        """The URL of the affected object's page."""
        return object_url(self.object, self.gid)


def get_verdict(name: str) -> VerdictRow:
    """Return the latest result of checking the guarantee `name`.

    Its state is UNPROVEN if no auditor has checked that guarantee yet.
    """
    return _verdict(name, Verdict.objects.using(records_alias()).filter(name=name).first())


def _verdict(name: str, row: Verdict | None) -> VerdictRow:
    if row is None:
        return VerdictRow(
            name=name,
            stored=VerdictState.UNPROVEN,
            reason=_("no auditor has run yet"),
            checked=0,
            violations=0,
            acknowledged=0,
            window_start_ms=None,
            checked_ms=None,
            period_ms=0,
        )
    verdict = VerdictRow(
        name=row.name,
        stored=VerdictState(row.state),
        reason=row.reason,
        checked=row.checked,
        violations=row.violations,
        acknowledged=row.acknowledged,
        window_start_ms=epoch_ms(row.window_start),
        checked_ms=epoch_ms(row.checked_at),
        period_ms=int(row.period_s * 1000),
        evidence=row.evidence,
    )
    return _with_acknowledgements(verdict) if verdict.violations else verdict


def _with_acknowledgements(verdict: VerdictRow) -> VerdictRow:
    """Return the verdict, updated for violations that were acknowledged since the last check.

    Without this, an acknowledgement would not show until the auditor checks the guarantee again.
    """
    acknowledged = _count_violations(verdict.name, is_open=False)
    if acknowledged <= verdict.acknowledged:
        return verdict
    still_open = _count_violations(verdict.name, is_open=True)
    verdict = replace(verdict, violations=still_open, acknowledged=acknowledged)
    if still_open:
        return verdict
    reason = _("the violations were acknowledged after its last check")
    return replace(verdict, stored=VerdictState.CHECKING, reason=reason)


@until_changed(period_ms=SLOW_REREAD_MS)
def _count_violations(name: str, *, is_open: bool) -> int:
    violations = Violation.objects.using(records_alias()).filter(verdict=name)
    return violations.filter(acknowledged_at__isnull=is_open).count()


def all_verdicts() -> tuple[VerdictRow, ...]:
    """Return the latest check result of each guarantee that an auditor has checked.

    Atomicity is always included, even before its first check.
    """
    if (state := current_digest()) is None:
        rows = Verdict.objects.using(records_alias()).in_bulk()
    else:
        fields = Verdict._meta.concrete_fields
        rows = {
            row["name"]: Verdict(**{each.name: each.to_python(row[each.name]) for each in fields})
            for row in state.verdicts
        }
    return tuple(
        _verdict(name, rows.get(name)) for name in GUARANTEES if name in (ATOMICITY, *rows)
    )


def open_violations() -> QuerySet[Violation]:
    """Return the unacknowledged violations."""
    return Violation.objects.using(records_alias()).filter(
        verdict__in=list(GUARANTEES), acknowledged_at__isnull=True
    )


def list_violations(
    name: str, *, gid: str | None = None, open_only: bool = False, limit: int = VIOLATION_ROWS
) -> tuple[ViolationDisplayRow, ...]:
    """Return the violations of one guarantee, open ones first, then newest first."""
    queryset: QuerySet[Violation] = Violation.objects.using(records_alias()).filter(verdict=name)
    if gid is not None:
        queryset = queryset.filter(gid=gid)
    unacknowledged = list(
        queryset.filter(acknowledged_at__isnull=True).order_by("-found_at")[:limit]
    )
    if open_only or len(unacknowledged) == limit:
        return tuple(map(_violation, unacknowledged))
    rest = queryset.filter(acknowledged_at__isnull=False).order_by("-found_at")
    return tuple(map(_violation, [*unacknowledged, *rest[: limit - len(unacknowledged)]]))


def _violation(row: Violation) -> ViolationDisplayRow:
    return ViolationDisplayRow(
        pk=row.pk,
        verdict=row.verdict,
        gid=row.gid,
        branch_seq=row.branch_seq,
        kind=row.kind,
        sentence=row.sentence,
        found_ms=epoch_ms(row.found_at) or 0,
        evidence=redact_record(row.evidence),
        acknowledged_ms=epoch_ms(row.acknowledged_at),
        acknowledged_by=row.acknowledged_by,
        acknowledged_reason=row.acknowledged_reason,
    )
