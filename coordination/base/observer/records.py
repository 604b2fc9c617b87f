"""Dashboard tables shared by locks, counters, queues, caches and transactions.

Auditors, which check Concord's guarantees, write `Verdict` and `Violation`. `concord observe`
derives `Total` (metrics) from events. Rebuilding these tables keeps `Violation`, because an
operator's acknowledgement is stored nowhere else.
"""

from __future__ import annotations

from django.db import models
from django.db.models import Func, Q

from coordination.base.observer.verdict_state import VerdictState

_NOW = Func(function="clock_timestamp", output_field=models.DateTimeField())


class Verdict(models.Model):
    """The latest result of checking one guarantee, such as mutual exclusion, with the evidence.

    The auditor (the job that runs the check) cannot update the row after a crash. Readers therefore
    treat a row as UNPROVEN if `checked_at` is older than twice `period_s`, the interval between
    checks. See `VerdictState.after`.
    """

    name = models.TextField(primary_key=True)
    state = models.TextField(choices=[(state.value, state.value) for state in VerdictState])
    reason = models.TextField(default="")
    checked = models.BigIntegerField(default=0)
    violations = models.IntegerField(default=0)
    acknowledged = models.IntegerField(default=0)
    window_start = models.DateTimeField(null=True)
    checked_at = models.DateTimeField(null=True)
    period_s = models.FloatField()
    evidence = models.JSONField(default=dict)

    class Meta:
        db_table = "concord_verdict"
        default_permissions = ()

    def __str__(self) -> str:
        return f"{self.name} {self.state}"


class Total(models.Model):
    """A metrics counter that only increases. Rebuilding the dashboard's tables may reset it."""

    name = models.TextField(primary_key=True)
    value = models.BigIntegerField()

    class Meta:
        db_table = "concord_total"
        default_permissions = ()

    def __str__(self) -> str:
        return f"{self.name} {self.value}"


class Violation(models.Model):
    """One violation of a guarantee, with its evidence. It is open until an operator acknowledges
    it.
    """

    verdict = models.TextField()
    gid = models.TextField()
    branch_seq = models.SmallIntegerField(default=0)
    kind = models.TextField()
    sentence = models.TextField()
    """A one-line description of the violation."""
    evidence = models.JSONField(default=dict)
    found_at = models.DateTimeField(db_default=_NOW)
    acknowledged_at = models.DateTimeField(null=True)
    acknowledged_by = models.TextField(default="")
    acknowledged_reason = models.TextField(default="")

    class Meta:
        db_table = "concord_violation"
        default_permissions = ()
        constraints = (
            models.UniqueConstraint(
                fields=("verdict", "gid", "branch_seq", "kind"), name="concord_violation_once"
            ),
        )
        indexes = (
            models.Index(
                fields=("verdict", "-found_at"),
                condition=Q(acknowledged_at__isnull=True),
                name="concord_violation_open",
            ),
            models.Index(fields=("gid",), name="concord_violation_gid"),
        )

    def __str__(self) -> str:
        return f"{self.kind} in {self.gid}"
