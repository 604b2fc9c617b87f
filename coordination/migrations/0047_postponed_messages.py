"""Lets a consumer release a message with a delay."""

import re
from functools import partial
from pathlib import Path

from django.apps.registry import Apps
from django.db.backends.base.schema import BaseDatabaseSchemaEditor

from coordination.migrations._recorded import RecordedMigration
from coordination.migrations._schema_code import RunSchemaCode

SQL = Path(__file__).parent / "sql"
FUNCTION = re.compile(
    r"CREATE (?:OR REPLACE )?(FUNCTION concord_queue_settle\(.*?\$\$;)", re.DOTALL
)


def install(source: str, apps: Apps, schema_editor: BaseDatabaseSchemaEditor) -> None:
    if schema_editor.connection.vendor != "postgresql":
        return
    with schema_editor.connection.cursor() as cursor:
        cursor.execute("SELECT to_regproc('concord_queue_settle') IS NOT NULL")
        if cursor.fetchone()[0]:
            (function,) = FUNCTION.findall((SQL / source).read_text())
            cursor.execute(f"CREATE OR REPLACE {function}")


class Migration(RecordedMigration):
    dependencies = [("coordination", "0046_inbox")]
    operations = [
        RunSchemaCode(
            partial(install, "0047_postponed_messages.sql"),
            partial(install, "0009_queues.sql"),
            elidable=False,
        )
    ]
