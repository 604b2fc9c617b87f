"""Adds the kinds of workers' records, and what an operator needs after a Celery task's repeat."""

import re

from django.apps.registry import Apps
from django.db import models
from django.db.backends.base.schema import BaseDatabaseSchemaEditor

from coordination.base.columns import ExactTextField
from coordination.migrations._existing import AddFieldWhereMissing
from coordination.migrations._indexes import AddPostgreSQLIndex
from coordination.migrations._online import OnlineMigration
from coordination.migrations._schema_code import RunSchemaCode

WORKERS = "concord_celery_worker"
UPDATE = "UPDATE concord_celery_worker SET kind = %s, worker = %s WHERE id = %s"
# Release 0.9 stored evidence under a worker's name with a suffix, or under these names.
SUFFIXED = re.compile(r"(.*:[0-9]+:[0-9a-f]{8}):(poll|[0-9]+)")
NAMELESS = {"stranger": "without Concord", "sweeper": "sweeper"}
REPEATED = """(node, (created_us + 0))
WHERE retained <> '' OR starts > 1 OR losses > 0 OR reason = 'operator'
    OR crashes > 0 AND state NOT IN ('lost', 'discarded')"""


def _records(schema_editor: BaseDatabaseSchemaEditor) -> list[tuple[str, str, str]]:
    """Return each id, kind and name. Printed SQL converts none, and they then count as before."""
    connection = schema_editor.connection
    if schema_editor.collect_sql or WORKERS not in connection.introspection.table_names():
        return []
    with connection.cursor() as cursor:
        cursor.execute("SELECT id, kind, worker FROM concord_celery_worker ORDER BY id")
        return list(cursor.fetchall())


def names_to_kinds(_apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    kinds = {name: kind for kind, name in NAMELESS.items()}
    for id_, _kind, name in _records(schema_editor):
        if name in kinds:
            schema_editor.execute(UPDATE, (kinds[name], "", id_))
        elif match := SUFFIXED.fullmatch(name):
            kind = "late_poll" if match[2] == "poll" else "lost_connection"
            schema_editor.execute(UPDATE, (kind, match[1], id_))


def kinds_to_names(_apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    for number, (id_, kind, name) in enumerate(_records(schema_editor)):
        if kind != "worker":
            suffix = "poll" if kind == "late_poll" else number
            schema_editor.execute(UPDATE, ("worker", NAMELESS.get(kind, f"{name}:{suffix}"), id_))


class Migration(OnlineMigration):
    dependencies = [("coordination", "0101_lock_processes")]
    locked_tables = ["concord_celery_message", WORKERS, "concord_celery_broker"]
    operations = [
        AddFieldWhereMissing(
            "celerymessage", "retained", ExactTextField(db_default="", max_length=8)
        ),
        AddFieldWhereMissing(
            "celeryworker", "kind", ExactTextField(db_default="worker", max_length=16)
        ),
        AddFieldWhereMissing("celerybroker", "incident_us", models.BigIntegerField(db_default=0)),
        RunSchemaCode(names_to_kinds, kinds_to_names, elidable=False),
        AddPostgreSQLIndex(
            "concord_celery_repeated", table="concord_celery_message", definition=REPEATED
        ),
    ]
