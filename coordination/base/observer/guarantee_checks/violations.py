"""Saves the violations of Concord's guarantees that audits find, in `concord_violation`.

A violation that is found again is stored only once.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass
from typing import Any, Final

from coordination.base.observer.stored_format import FORMAT_FENCE
from coordination.connections.django_db.database import Statement
from coordination.kernel.violations import Finding

ORDINAL_MAX: Final = 32_767

_INSERT: Final = f"""
INSERT INTO concord_violation
    (verdict, gid, branch_seq, kind, sentence, evidence, found_at,
     acknowledged_by, acknowledged_reason)
SELECT %s, subject, ordinal, kind, sentence, evidence, clock_timestamp(), '', ''
FROM jsonb_to_recordset(%s::jsonb)
    AS x(subject text, ordinal smallint, kind text, sentence text, evidence jsonb)
WHERE {FORMAT_FENCE}
ON CONFLICT (verdict, gid, branch_seq, kind) DO NOTHING
"""  # noqa: S608


@dataclass(frozen=True, slots=True, kw_only=True)
class ViolationRow:
    """One violation of a guarantee, as it is inserted into `concord_violation`."""

    subject: str
    ordinal: int
    """A number that tells apart several violations with the same `subject`. At most
    `ORDINAL_MAX`.
    """
    kind: str
    sentence: str
    evidence: Mapping[str, Any]


def violation_from_finding(finding: Finding) -> ViolationRow:
    """Convert a violation that a checker found to a row for the `concord_violation` table.

    The row's `subject` is the key of the affected object, such as a lock.
    """
    return ViolationRow(
        subject=finding.key,
        ordinal=min(finding.ordinal, ORDINAL_MAX),
        kind=finding.kind.value,
        sentence=finding.sentence,
        evidence=finding.evidence,
    )


def save_violations(verdict: str, violations: Sequence[ViolationRow]) -> list[Statement]:
    """Return a list with the SQL statement that saves the violations; empty if there are none.

    `verdict` names the audit that found them.
    """
    if not violations:
        return []
    rows = [asdict(each) | {"evidence": dict(each.evidence)} for each in violations]
    return [Statement(_INSERT, (verdict, json.dumps(rows)))]
