"""Finds and describes Celery beats that have stopped, or cannot send an entry."""

from collections.abc import Iterable, Iterator
from typing import Final

from django.utils.text import format_lazy
from django.utils.translation import gettext_lazy as _

from coordination.health import thresholds
from coordination.health.causes import Cause, HealthStatus
from coordination.health.findings import PageLink, ProblemDescription, RawProblem
from coordination.health.rules.definitions import CauseDefinition, Params, RuleSet
from coordination.health.rules.text_parts import concord_command, name_list, with_detail
from coordination.translatable import Text
from coordination.workers.beat_reports.core.records import BeatRecord, BeatState


def stopped_beats(beats: Iterable[BeatRecord], *, using: str, now_ms: int) -> Iterator[RawProblem]:
    """Yield a problem for each schedule that no beat advances. `using` has their records."""
    for beat in beats:
        if beat.is_stopped:
            yield RawProblem(
                cause=Cause.CELERY_BEAT_STOPPED,
                subject=beat.id,
                status=HealthStatus.DEGRADED,
                params={
                    "process": beat.process,
                    "entries": sorted(beat.schedule.entries)[: thresholds.AFFECTED_MAX],
                    "source": beat.schedule.source,
                    "is_stuck": beat.state is BeatState.STUCK,
                    "beat_database": using,
                },
                since_ms=now_ms - beat.advanced_ago_ms,
            )


def failing_beats(beats: Iterable[BeatRecord], *, using: str, now_ms: int) -> Iterator[RawProblem]:
    """Yield a problem for each beat that advances, but has entries whose sends fail."""
    for beat in beats:
        if beat.state is BeatState.FAILING:
            failures = beat.failing_entries
            oldest = max(failures.values(), key=lambda failure: failure.first_ago_ms)
            yield RawProblem(
                cause=Cause.CELERY_BEAT_FAILING,
                subject=beat.id,
                status=HealthStatus.DEGRADED,
                params={
                    "process": beat.process,
                    "entries": list(failures)[: thresholds.AFFECTED_MAX],
                    "error": oldest.error,
                    "beat_database": using,
                },
                since_ms=now_ms - oldest.first_ago_ms,
            )


def _describe_failing(_beat_id: str, params: Params) -> ProblemDescription:
    title = _("Celery beat cannot send some periodic tasks on {process}")
    effect = _("These entries have failed, and have not been sent since: {names}.")
    return ProblemDescription(
        with_detail(
            format_lazy(title, process=params.get("process", "?")), params.get("error", "")
        ),
        format_lazy(effect, names=name_list(list(params.get("entries", ())))),
        _("Read the beat's log, and fix the cause. The alarm ends once each entry has been sent."),
        concord_command("beats"),
        link=PageLink(_("View beats"), "workers", "beats/"),
    )


def _describe_stopped(_beat_id: str, params: Params) -> ProblemDescription:
    if params.get("is_stuck"):
        title = _("Celery beat has stopped sending tasks on {process}")
        fix = _("Its process runs, but its scheduler is stuck. Read its log, and restart it.")
    else:
        title = _("Celery beat has stopped on {process}")
        fix = _("Start the beat again, and read its log. If it is gone for good, dismiss it.")
    return ProblemDescription(
        format_lazy(title, process=params.get("process", "?")),
        _effect(params),
        fix,
        concord_command("beats"),
        link=PageLink(_("View beats"), "workers", "beats/"),
    )


def _effect(params: Params) -> Text:
    names = list(params.get("entries", ()))
    if source := params.get("source"):
        text = _("The periodic tasks that {source} schedules are not sent.")
        return format_lazy(text, source=source)
    if not names:
        return _("Its periodic tasks are not sent.")
    return format_lazy(_("Its periodic tasks are not sent: {names}."), names=name_list(names))


# Beat tries to reach a broker that was down only every 30 seconds.
RULES: Final = RuleSet(
    causes={
        Cause.CELERY_BEAT_STOPPED: CauseDefinition(_describe_stopped, recovers_slowly=True),
        Cause.CELERY_BEAT_FAILING: CauseDefinition(_describe_failing, recovers_slowly=True),
    }
)
