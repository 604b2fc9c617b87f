"""Lets an addition to a sharded counter use any free row, so that it waits for no transaction."""

from coordination.migrations._functions import ReplaceFunctions
from coordination.migrations._online import OnlineMigration


class Migration(OnlineMigration):
    dependencies = [("coordination", "0051_queue_scans")]
    operations = [ReplaceFunctions("0052_counter_shards.sql", requires="concord_counter_change")]
