"""Adds the functions that start a task with its reserve, and save its result with its ack."""

from coordination.migrations._functions import ReplaceFunctions
from coordination.migrations._online import OnlineMigration


class Migration(OnlineMigration):
    dependencies = [("coordination", "0052_counter_shards")]
    operations = [ReplaceFunctions("0054_task_transitions.sql", requires="concord_queue_publish")]
