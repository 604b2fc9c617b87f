"""Finds the Celery beats that have stopped, or cannot send an entry."""

from typing import Final

from coordination import conf
from coordination.health.causes import Cause
from coordination.health.findings import RawProblem
from coordination.health.probes.inspections import Inspection
from coordination.health.rules.beat_problems import failing_beats, stopped_beats
from coordination.runtime import clock
from coordination.workers.beat_reports.repository import read_beats

WITHOUT_BEATS_S: Final = 60.0
"""How often a site without beats is inspected. A first beat cannot count as stopped sooner."""
WITH_BEATS_S: Final = 10.0


class BeatInspection(Inspection):
    """Reads the records of the beats, of which each schedule has one."""

    causes = frozenset({Cause.CELERY_BEAT_STOPPED, Cause.CELERY_BEAT_FAILING})
    every_s = WITH_BEATS_S
    follows_servers = True

    def _find(self) -> list[RawProblem]:
        beats = read_beats()
        self.every_s = WITH_BEATS_S if beats else WITHOUT_BEATS_S
        using = conf.current().transactions.using
        now_ms = clock.time_ms()
        return [
            *stopped_beats(beats, using=using, now_ms=now_ms),
            *failing_beats(beats, using=using, now_ms=now_ms),
        ]
