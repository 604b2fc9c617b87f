"""Lets a worker start a batch of unique tasks with one statement."""

from coordination.migrations._functions import ReplaceFunctions
from coordination.migrations._online import OnlineMigration


class Migration(OnlineMigration):
    dependencies = [("coordination", "0104_audit_trail")]
    operations = [ReplaceFunctions("0105_unique_batches.sql", requires="concord_task_start")]
