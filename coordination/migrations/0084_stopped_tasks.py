"""Keeps a batch from starting a task that was stopped while another worker had prefetched it."""

from coordination.migrations._functions import ReplaceFunctions
from coordination.migrations._online import OnlineMigration


class Migration(OnlineMigration):
    dependencies = [("coordination", "0082_prefetched_tasks")]
    operations = [ReplaceFunctions("0084_stopped_tasks.sql", requires="concord_task_start")]
