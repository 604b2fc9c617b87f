"""Gives the usual publish, enqueue and addition functions of their own, which write less."""

from coordination.migrations._functions import SOURCES, ReplaceFunctions
from coordination.migrations._online import OnlineMigration

# The earlier file names the table that migration 0033 has replaced by a view.
RESTORE_WRITE = (
    (SOURCES / "0027_counter_event_names.sql")
    .read_text()
    .replace("INTO concord_event (", "INTO concord_event_row (")
)


class Migration(OnlineMigration):
    dependencies = [("coordination", "0083_unique_tasks")]
    operations = [
        ReplaceFunctions(
            "0084_counter_add.sql", requires="concord_counter_change", reverse_sql=RESTORE_WRITE
        ),
        ReplaceFunctions("0084_queue_append.sql", requires="concord_queue_publish"),
    ]
