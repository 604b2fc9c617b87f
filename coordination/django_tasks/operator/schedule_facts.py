"""Reads the schedules and their latest runs for health, with the same few statements for all."""

from collections import defaultdict
from collections.abc import Collection, Iterator
from typing import Final

from django.db import connections

from coordination.connections.django_db.deadlines import statement_deadlines
from coordination.django_tasks.configured_backends import task_backends
from coordination.django_tasks.core.health_facts import FAILING_RUNS, RunFacts, ScheduleFacts
from coordination.django_tasks.errors import path_of
from coordination.django_tasks.indexes import IS_NOT_RUNNING, NAME_KEY, TaskStage
from coordination.django_tasks.message_body import ENCODED
from coordination.django_tasks.operator.last_errors import error_line
from coordination.django_tasks.schedule import repository
from coordination.django_tasks.schedule.declarations import named_schedules, periodic_tasks
from coordination.django_tasks.schedule.replacement import COUNTS_AS_RUN
from coordination.django_tasks.schedule.status import OVERDUE_US
from coordination.django_tasks.schedule.tables import ScheduleRow
from coordination.django_tasks.tables import SKIPPED, TaskRow
from coordination.kernel.handler_signals import Reject
from coordination.kernel.http_statuses import with_http_status
from coordination.kernel.schedule_keys import task_path
from coordination.kernel.timestamps import to_us
from coordination.queues.app_modules import load_declarations
from coordination.runtime import clock, deadlines
from coordination.runtime.datetimes import instants
from coordination.security.redaction import redact_text

SEARCHED_TASKS_MAX: Final = 500
"""Only PostgreSQL indexes the names. Elsewhere, earlier runs are sought among the newest tasks."""

_LATEST_RUNS: Final = f"""
SELECT run.id FROM unnest(%s::text[]) AS name,
    unnest(ARRAY[
        {TaskStage.RETRYING}, {TaskStage.FAILED}, {TaskStage.CANCELLED}, {TaskStage.SUCCESSFUL}
    ]) AS stage,
LATERAL (
    SELECT id FROM concord_task
    WHERE {NAME_KEY} = hashtextextended(name, stage) AND {IS_NOT_RUNNING}
    ORDER BY enqueued_at DESC LIMIT {FAILING_RUNS}) AS run
"""  # noqa: S608 - only constants are interpolated


def read_schedules(alias: str, *, deadline_ms: int) -> list[ScheduleFacts]:
    """Return the schedules that the backend with this alias should be running."""
    load_declarations()
    names = periodic_tasks(alias)
    backend = task_backends().named(alias) if names else None
    if backend is None:
        return []

    def read() -> list[ScheduleFacts]:
        with statement_deadlines():
            return list(_schedules(names, alias=alias, using=backend.database))

    return deadlines.run(read, until=clock.monotonic() + deadline_ms / 1000)


def _schedules(names: Collection[str], *, alias: str, using: str) -> Iterator[ScheduleFacts]:
    now_us = repository.now_us(using)
    stored = repository.read(names, using=using).values()
    rows = [row for row in stored if not (row.is_paused or row.is_retired)]
    runs = _read_runs(rows, now_us=now_us, using=using)
    for row in rows:
        late_us = now_us - row.next_run_us
        yield ScheduleFacts(
            name=row.name,
            backend=alias,
            overdue_ms=late_us // 1000 if late_us > OVERDUE_US else None,
            error=redact_text(row.error.partition("\n")[0]),  # further lines may quote a row
            runs=runs.get(row.name, ()),
        )


def _read_runs(
    rows: Collection[ScheduleRow], *, now_us: int, using: str
) -> dict[str, list[RunFacts]]:
    """Return the latest runs of each schedule.

    Unless a task has named schedules, those that the project has enqueued itself count too.
    """
    unshared = {row.name for row in rows if not named_schedules(task_path(row.name))}
    schedules_by_run: dict[str, set[str]] = defaultdict(set)  # a unique task can be joined
    for row in rows:
        for id_ in row.run_ids:
            schedules_by_run[id_].add(row.name)
    ids = [*schedules_by_run, *_latest_ids(list(unshared), using)]
    tasks = TaskRow.objects.using(using).filter(COUNTS_AS_RUN, pk__in=ids)
    columns = tasks.order_by("-enqueued_at").values_list(
        "pk",
        "call__task",
        "status",
        "enqueued_at",
        "finished_at",
        "errors",
        f"call__{SKIPPED}",
        "is_cancelled",
    )
    rejections = set(_paths_of_subclasses(Reject))
    runs: dict[str, list[RunFacts]] = defaultdict(list)
    for id_, name, status, enqueued_at, finished_at, all_errors, skipped, is_cancelled in columns:
        at = instants(finished_at or enqueued_at)[0]
        errors = all_errors[:-1] if is_cancelled else all_errors  # without `TaskCancelled`
        path = errors[-1]["exception_class_path"] if errors else ""
        line = error_line(errors[-1]) if errors else ""
        run = RunFacts(
            status=status,
            age_ms=(now_us - to_us(at)) // 1000,
            exception=with_http_status(path.rpartition(".")[2], line),
            was_refused=path in rejections,
            was_skipped=bool(skipped),
        )
        for key in schedules_by_run.get(id_) or [name.removesuffix(ENCODED)]:
            runs[key].append(run)
    return runs


def _paths_of_subclasses(base: type[Exception]) -> Iterator[str]:
    yield path_of(base)
    for subclass in base.__subclasses__():
        yield from _paths_of_subclasses(subclass)


def _latest_ids(names: list[str], using: str) -> list[str]:
    connection = connections[using]
    if connection.vendor == "postgresql":
        with connection.cursor() as cursor:
            cursor.execute(_LATEST_RUNS, [names])
            return [row[0] for row in cursor.fetchall()]
    newest = TaskRow.objects.using(using).order_by("-enqueued_at")[:SEARCHED_TASKS_MAX]
    return [pk for pk, name in newest.values_list("pk", "call__task") if name in names]
