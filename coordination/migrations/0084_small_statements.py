"""Gives the usual publish, enqueue and addition functions of their own, which write less."""

from coordination.migrations._functions import ReplaceFunctions
from coordination.migrations._online import OnlineMigration

RESTORE_TRIGGER = """
CREATE OR REPLACE TRIGGER concord_queue_depth_insert AFTER INSERT ON concord_queue_message
    REFERENCING NEW TABLE AS new_rows EXECUTE FUNCTION concord_queue_track_depth()"""


class Migration(OnlineMigration):
    dependencies = [("coordination", "0083_unique_tasks")]
    locked_tables = ["concord_queue_message"]
    operations = [
        ReplaceFunctions("0084_counter_add.sql", requires="concord_counter_change"),
        ReplaceFunctions(
            "0084_queue_append.sql", requires="concord_queue_publish", reverse_sql=RESTORE_TRIGGER
        ),
    ]
