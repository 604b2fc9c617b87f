"""Drops the functions that only processes of releases before 0.7 call."""

from coordination.migrations._functions import DropFunctions
from coordination.migrations._online import OnlineMigration


class Migration(OnlineMigration):
    dependencies = [("coordination", "0091_task_groups")]

    operations = [
        DropFunctions("concord_queue_put", "concord_queue_sweep", requires="concord_queue_publish")
    ]
