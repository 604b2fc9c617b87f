"""Lets a consumer log the messages that were dead-lettered because their last lease expired."""

from coordination.migrations._functions import ReplaceFunctions
from coordination.migrations._online import OnlineMigration


class Migration(OnlineMigration):
    dependencies = [("coordination", "0060_task_list")]
    operations = [
        ReplaceFunctions("0061_expired_lease_reports.sql", requires="concord_queue_bury"),
    ]
