"""System checks for consumers and periodic tasks."""

from collections.abc import Collection, Iterator

from django.core import checks
from django.core.checks import CheckMessage, Error, register
from django.db import DEFAULT_DB_ALIAS, connections

from coordination.connections.backend_settings import cache_aliases, task_entries
from coordination.connections.django_db.database import is_postgresql
from coordination.connections.django_db.introspection import defers_write_lock, writable_aliases
from coordination.django_tasks.schedule.declarations import PeriodicTask, periodic_tasks
from coordination.health.checks.databases import participants_by_alias
from coordination.health.checks.registration import TAG, with_settings
from coordination.health.doctor.broker import celery_app
from coordination.kernel.settings.values import DATABASE, Settings
from coordination.queues.app_modules import CONSUMER_MODULES, TASK_MODULES


@register(TAG)
@with_settings
def check_schedules(settings: Settings) -> Iterator[CheckMessage]:
    """Check that `@periodic` accepts its arguments in each app's `tasks` module (E071)."""
    for module, error in TASK_MODULES.decorator_errors():
        yield Error(f"A @periodic in {module} is invalid: {error}", id="concord.E071")
    for name, periodic in periodic_tasks().items():
        yield from _schedule_warnings(name, periodic)


def _schedule_warnings(name: str, periodic: PeriodicTask) -> Iterator[CheckMessage]:
    """Warn of a schedule that was dropped (W072), and of a step that has no effect (W073)."""
    from coordination.django_tasks.schedule.timetables import CronTimetable

    if periodic.replaced:
        path = periodic.task.module_path
        dropped = ", ".join(f"'{timetable}'" for timetable in periodic.replaced)
        yield checks.Warning(
            f"Periodic task {path} is defined more than once, and only its last definition runs. "
            f"These schedules are dropped: {dropped}.",
            hint="Define the task once, and stack one @periodic(..., name=...) for each schedule.",
            id="concord.W072",
        )
    if isinstance(periodic.timetable, CronTimetable):
        for field, text in periodic.timetable.oversized_steps():
            yield checks.Warning(
                f"Periodic task {name} has the {field} {text!r}. A step that is larger than its "
                "field matches only the first value, so the task runs more often than that.",
                hint="For an interval, use every=, as in every=timedelta(minutes=90).",
                id="concord.W073",
            )


@register(TAG)
@with_settings
def check_consumers(settings: Settings) -> Iterator[CheckMessage]:
    """Check that `@consumer` accepts its arguments in each app's `consumers` module (E072)."""
    for module, error in CONSUMER_MODULES.decorator_errors():
        yield Error(f"A @consumer in {module} is invalid: {error}", id="concord.E072")


@register(TAG, deploy=True)
@with_settings
def check_schedule_backends(settings: Settings) -> Iterator[CheckMessage]:
    """Check that periodic tasks use a `QueueBackend` (W071). Test settings often do not."""
    from coordination.workers.supervisor.project import task_queues

    if list(TASK_MODULES.decorator_errors()):
        return  # E071
    for name, periodic in periodic_tasks().items():
        if periodic.task.backend not in task_queues():
            yield checks.Warning(
                f"Periodic task {name} never runs, because TASKS[{periodic.task.backend!r}] is "
                "not a QueueBackend.",
                hint="Set its BACKEND to coordination.django_tasks.QueueBackend.",
                id="concord.W071",
            )


@register(TAG, deploy=True)
@with_settings
def check_skipped_modules(settings: Settings) -> Iterator[CheckMessage]:
    """Check that each module with a periodic task or a consumer gets imported (W076)."""
    from coordination.workers.supervisor.skipped_modules import CHECK_ID, skipped_modules

    for skipped in skipped_modules():
        if skipped.is_certain:
            yield checks.Warning(
                f"The declarations in {skipped.module} do not run, because {skipped.reason}.",
                hint="Fix the error." if skipped.error else "Import it there.",
                id=CHECK_ID,
            )


@register(TAG)
@with_settings
def check_sqlite_transaction_mode(settings: Settings) -> Iterator[CheckMessage]:
    """Warn (W162) if Concord writes to a SQLite database whose transactions cannot wait for it."""
    deferred = [alias for alias in writable_aliases() if defers_write_lock(alias)]
    writers = list(_background_writers(settings)) if deferred else []
    for alias in deferred:
        if names := [name for name, aliases in writers if alias in aliases]:
            yield checks.Warning(
                f"The SQLite database {alias!r} uses deferred transactions, and Concord writes to "
                f"it in the background, for {', '.join(names)}. Your own atomic() blocks that read "
                "and then write can therefore fail: 'database is locked'.",
                hint=f"Add 'transaction_mode': 'IMMEDIATE' to DATABASES[{alias!r}]['OPTIONS'].",
                id="concord.W162",
            )


def _background_writers(settings: Settings) -> Iterator[tuple[str, Collection[str]]]:
    """Yield each feature in use that writes outside the caller's thread, and its databases.

    The observer and the heartbeats never write to SQLite, and a beat's reports wait for the option.
    """
    if settings.celery_outbox:
        from coordination.celery_outbox.operator.databases import needs_table

        yield "the Celery outbox", [alias for alias in connections if needs_table(alias)]
    usual = {DEFAULT_DB_ALIAS, *settings.atomic_databases}
    usual |= {store.using for store in settings.stores.values() if store.backend == DATABASE}
    in_use = {
        "tasks": task_entries(),
        "consumers": CONSUMER_MODULES.mention_decorator(),
        "@once": TASK_MODULES.mention("@once", "@coordination.once"),
        "a write-back cache": cache_aliases("WriteBackCache"),
        "the shared beat scheduler": _has_shared_beat(),
        "the Celery API": settings.continuations or settings.has_callers,
    }
    yield from ((name, usual) for name, is_used in in_use.items() if is_used)
    coordinator = settings.transactions.using
    if coordinator in connections and is_postgresql(coordinator):
        yield "distributed transactions", {*settings.atomic_databases, *participants_by_alias()}


def _has_shared_beat() -> bool:
    app = celery_app()
    return app is not None and "coordination." in str(app.conf.beat_scheduler)
