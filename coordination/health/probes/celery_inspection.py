"""Inspects the rows of CELERY_OUTBOX in all databases together."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from typing import Final

from django.db import connections

from coordination import conf
from coordination.celery_outbox.core.states import CeleryState
from coordination.celery_outbox.core.symptoms import FailedRun
from coordination.celery_outbox.operator import databases, sweeper_presence
from coordination.celery_outbox.operator.health_queries import SAMPLE_ROWS, OutboxSymptoms
from coordination.health import thresholds
from coordination.health.causes import CELERY_TASK_CAUSES, Cause, HealthStatus
from coordination.health.core import celery_input_rules, celery_rules
from coordination.health.findings import RawProblem
from coordination.health.probes.database_inspection import DatabaseInspection
from coordination.health.probes.inspections import Inspection
from coordination.health.reachability import error_summary
from coordination.health.rules import celery_problems
from coordination.runtime import clock
from coordination.workers.supervisor.roles import CHECK_IDS, Role

_AWAITING: Final = {
    CeleryState.LOST: Cause.CELERY_TASKS_LOST,
    CeleryState.HELD: Cause.CELERY_TASKS_HELD,
    CeleryState.FAILED: Cause.CELERY_TASKS_FAILED,
}


class _DatabaseLooks:
    """The databases of one run. One that has failed is not asked again."""

    def __init__(self, aliases: Sequence[str]) -> None:
        started = databases.in_each(OutboxSymptoms.of, aliases)
        self._looks = started.found
        self.errors = started.errors

    def ask[T](self, query: Callable[[OutboxSymptoms], T], only: str | None = None) -> dict[str, T]:
        """Return the result of each database that answers."""
        aliases = [using for using in self._looks if using not in self.errors]
        aliases = [using for using in aliases if only in (None, using)]
        results = databases.in_each(lambda using: query(self._looks[using]), aliases)
        self.errors |= results.errors
        return results.found

    def gather[T](self, query: Callable[[OutboxSymptoms], Sequence[T]]) -> list[T]:
        """Return the items of all databases in one list."""
        return [item for items in self.ask(query).values() for item in items]


class CeleryInspection(Inspection):
    """Reads only the databases whose own inspection has seen rows, or cannot tell."""

    every_s = 8.0
    follows_servers = True
    rechecks_findings = False

    def __init__(self, inspections: Sequence[DatabaseInspection]) -> None:
        super().__init__()
        self._inspections = inspections
        self._failing_since_ms: dict[str, int] = {}
        if conf.current().celery_outbox:
            self.causes = CELERY_TASK_CAUSES

    @property
    def is_due(self) -> bool:
        """Whether the next poll runs the inspection."""
        return bool(self.causes or self.findings or self.has_rows) and super().is_due

    @property
    def has_rows(self) -> bool:
        """Whether any database has been seen to hold rows."""
        return any(each.has_celery_rows for each in self._inspections)

    def _aliases(self) -> list[str]:
        unknown = [each.alias for each in self._inspections if each.has_celery_rows is None]
        aliases = [each.alias for each in self._inspections if each.has_celery_rows]
        aliases += filter(databases.needs_table, unknown)
        if aliases or sweeper_presence.is_needed():
            aliases.append(conf.current().transactions.using)  # it has the records of workers
        return list(dict.fromkeys(aliases))

    def _find(self) -> Iterable[RawProblem]:
        now_ms = clock.time_ms()
        earlier = [each for each in self.findings if isinstance(each, RawProblem)]
        try:
            looks = _DatabaseLooks(self._aliases())
            found = [
                *_stuck_rows(looks, now_ms),
                *_missing_processes(looks, now_ms),
                *_failing_tasks(looks, earlier, now_ms),
            ]
        finally:
            connections.close_all()
        self._failing_since_ms = {
            using: self._failing_since_ms.get(using, now_ms) for using in looks.errors
        }
        for using, since_ms in self._failing_since_ms.items():
            if now_ms - since_ms >= thresholds.OUTBOX_MS or not self.has_run:
                error = error_summary(looks.errors[using])
                found.append(celery_problems.unreadable_outbox(using, error, since_ms=since_ms))
            else:  # a short outage neither is a problem nor solves one
                found = [*earlier, *found]
        return {problem.key: problem for problem in found}.values()


def _stuck_rows(looks: _DatabaseLooks, now_ms: int) -> Iterator[RawProblem]:
    for using, groups in looks.ask(lambda look: look.unsent(after_ms=thresholds.OUTBOX_MS)).items():
        yield from celery_problems.stalled_outbox(using, groups, now_ms)
    for state, cause in _AWAITING.items():
        groups = looks.gather(partial(OutboxSymptoms.awaiting_operator, state=state))
        yield from celery_problems.awaiting_operator(cause, groups, now_ms)
    dropped = looks.gather(partial(OutboxSymptoms.dropped, within_ms=thresholds.CELERY_DISCARD_MS))
    yield from celery_problems.discarded_tasks(dropped, now_ms)


def _missing_processes(looks: _DatabaseLooks, now_ms: int) -> Iterator[RawProblem]:
    own = conf.current().transactions.using
    silences = looks.ask(OutboxSymptoms.worker_silences, only=own).get(own)
    if silences is None:
        return
    served = {queue for queue, ms in silences.items() if ms < thresholds.RESTART_MS}
    is_checked = sweeper_presence.is_needed() and not conf.is_silenced(CHECK_IDS[Role.SWEEP])
    if is_checked and sweeper_presence.QUEUE not in served:
        yield RawProblem(cause=Cause.SWEEPER_MISSING, status=HealthStatus.DEGRADED)
    wait_ms = thresholds.CELERY_WAIT_MS
    if waits := looks.gather(lambda look: look.waits(after_ms=wait_ms, ignored=served)):
        drained = looks.gather(lambda look: list(look.drained_queues(within_ms=wait_ms)))
        waits = [wait for wait in waits if wait.queue not in drained]
        yield from celery_problems.unserved_queues(waits, silences, now_ms)


def _failing_tasks(
    looks: _DatabaseLooks, earlier: Sequence[RawProblem], now_ms: int
) -> Iterator[RawProblem]:
    failures = looks.gather(OutboxSymptoms.failures)
    # Of two problems with one key, the later one is kept.
    yield from _failing_for_some_inputs(looks, failures, earlier, now_ms)
    yield from _mostly_failing(looks, failures, earlier, now_ms)


def _failing_for_some_inputs(
    looks: _DatabaseLooks, latest: Sequence[FailedRun], earlier: Sequence[RawProblem], now_ms: int
) -> Iterator[RawProblem]:
    if len(latest) >= SAMPLE_ROWS:  # they may cover only a few seconds
        older = partial(OutboxSymptoms.failures, before_ms=celery_input_rules.EVIDENCE_MS)
        latest = [*latest, *looks.gather(older)]
    ongoing = {problem.subject for problem in earlier if "calls" in problem.params}
    for task, failures in celery_input_rules.suspect_tasks(latest).items():
        task_ids = celery_input_rules.retried_ids(failures)
        retries = looks.gather(partial(OutboxSymptoms.last_retries, task_ids=task_ids))
        is_ongoing = task in ongoing
        found = celery_input_rules.find_failing_inputs(failures, retries, is_ongoing=is_ongoing)
        if found is not None:
            yield celery_problems.failing_inputs(task, found, now_ms)


def _mostly_failing(
    looks: _DatabaseLooks, latest: Sequence[FailedRun], earlier: Sequence[RawProblem], now_ms: int
) -> Iterator[RawProblem]:
    suspects = celery_rules.suspect_tasks(latest)
    if not suspects:
        return
    span_ms = celery_rules.span_ms(suspects)
    samples = looks.ask(lambda look: look.successes(list(suspects), within_ms=span_ms)).values()
    if not samples:
        return
    ongoing = {problem.key for problem in earlier}
    for task, failures in suspects.items():
        failure = celery_rules.find_failure(
            failures,
            [runs for successes, _ms in samples for runs in successes if runs.task == task],
            complete_ms=min(complete_ms for _successes, complete_ms in samples),
            is_ongoing=(Cause.CELERY_TASK_FAILING, task) in ongoing,
            is_flood=len(failures) >= SAMPLE_ROWS // 2,
        )
        if failure is not None:
            yield celery_problems.failing_task(task, failure, now_ms)
