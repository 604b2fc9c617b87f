"""Gives the usual publish, enqueue and addition functions of their own, which write less."""

from coordination.migrations._functions import ReplaceFunctions
from coordination.migrations._online import OnlineMigration


class Migration(OnlineMigration):
    dependencies = [("coordination", "0083_unique_tasks")]
    operations = [
        ReplaceFunctions("0084_counter_add.sql", requires="concord_counter_change"),
        ReplaceFunctions("0084_queue_append.sql", requires="concord_queue_publish"),
    ]
