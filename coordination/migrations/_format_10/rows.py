"""Converts the rows of earlier formats, in the transaction that changes the database's format."""

import sys
from collections.abc import Callable
from typing import Any, Final

from django.apps.registry import Apps
from django.conf import settings
from django.db.backends.base.schema import BaseDatabaseSchemaEditor
from django.db.models import F, QuerySet

from coordination import conf
from coordination.migrations._format_10 import queue_options
from coordination.migrations._removals import has_own_column, has_own_table

type Rows = Callable[[str], QuerySet[Any]]

ONCE_PLACEHOLDER: Final = 2
NEVER_US: Final = 32_503_680_000_000_000
COPY_CURSORS: Final = """
UPDATE concord_queue_sweep SET "cursor" = nullif(chosen_cursor, '')
WHERE chosen_cursor IS NOT NULL"""


def convert(apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    """Run each conversion whose table the database has."""
    connection = schema_editor.connection
    if schema_editor.collect_sql:
        schema_editor.collected_sql.append("-- Python converts the rows of earlier formats.")
        return

    def rows(model_name: str) -> QuerySet[Any]:
        model = apps.get_model("coordination", model_name)
        found: QuerySet[Any] = model._base_manager.using(connection.alias)
        return found if has_own_table(schema_editor, model._meta.db_table) else found.none()

    # A tenant's `@once` left these for the workers of 0.8. They would now read as "done".
    placeholders = rows("inboxrecord").filter(published_us=ONCE_PLACEHOLDER)
    if placeholders.exists():
        placeholders.delete()
    if connection.vendor == "sqlite" and rows("queuewaiter").exists():
        rows("queuewaiter").delete()
    has_cursors = has_own_column(schema_editor, "concord_queue_sweep", "chosen_cursor")
    if has_cursors and rows("queuesweep").exists():
        schema_editor.execute(COPY_CURSORS)
    _mark_queue_options(rows, database=connection.alias)
    _complete_schedules(rows)
    _copy_unique_digests(rows)
    _complete_incidents(rows)
    _rename_broker_record(rows)


def _mark_queue_options(rows: Rows, *, database: str) -> None:
    queues = rows("queuerow")
    for pk, name, saved in queues.values_list("pk", "name", "declaration"):
        converted, notes = queue_options.convert(name, saved, store=database)
        if converted is not None:
            queues.filter(pk=pk).update(declaration=converted)
            sys.stderr.writelines(f"{note}\n" for note in notes)


def _complete_schedules(rows: Rows) -> None:
    """Set the columns that a sweeper of 0.4 did not know."""
    schedules = rows("schedulerow")
    if not schedules.exists():
        return
    schedules.filter(is_paused=True).update(next_run_us=NEVER_US)
    schedules.filter(retired_us__lte=F("confirmed_us")).update(retired_us=None)
    # Another project's sweeper claims its own rows when it confirms them.
    for name in schedules.filter(project=None).values_list("name", flat=True):
        if name.partition(".")[0] in sys.modules:
            project = f"{conf.current().node} {settings.SETTINGS_MODULE}"
            schedules.filter(name=name).update(project=project)


def _copy_unique_digests(rows: Rows) -> None:
    """Replace the `True` with which 0.7 marked a unique call by the digest of its key."""
    tasks = rows("taskrow")
    for pk, call in tasks.filter(finished_at=None, call__unique=True).values_list("pk", "call"):
        del call["unique"]
        if key := rows("taskkey").filter(task_id=pk).first():
            call["unique"] = key.digest
        tasks.filter(pk=pk).update(call=call)


def _complete_incidents(rows: Rows) -> None:
    """Replace the percentage of failed commits by the number of attempts."""
    incidents = rows("incident")
    of_commits = incidents.filter(
        cause__in=("aborts_spiking", "commits_stopped", "participant_failing")
    )
    for pk, params in of_commits.values_list("pk", "params"):
        if not params.get("attempts"):
            failed = params.setdefault("count", 1)
            params["attempts"] = 100 * failed // (params.pop("percent", 0) or 100)
            incidents.filter(pk=pk).update(params=params)


def _rename_broker_record(rows: Rows) -> None:
    """Add the broker's address to the key under which a sweeper of 0.8 kept its evidence."""
    records = rows("celerybroker")
    if not records.exclude(node__contains="@").exists():
        return
    node = conf.current().node
    if (old := records.filter(node=node).first()) is None:
        return
    key = f"{node}@{_broker_address()}"
    new = records.filter(node=key).first() or records.model(node=key, server_id="", loss_us=0)
    new.server_id = new.server_id or old.server_id or "none"
    if new._state.adding:
        new.evictions = old.evictions
    for column in ("loss_us", "incident_us", "eviction_us", "since_us"):
        own = 0 if new._state.adding else getattr(new, column)
        setattr(new, column, max(own, getattr(old, column)))
    new.save(using=records.db)
    records.filter(node=node).delete()


def _broker_address() -> str:
    from celery import current_app

    from coordination.base.celery_api import application
    from coordination.connections.celery import addresses as celery_addresses

    application.import_projects_app()
    return celery_addresses.of_app(current_app)
