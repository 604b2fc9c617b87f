"""Bounds the work after a large publish, and lets the observer repair spans and counts."""

from coordination.migrations._functions import ReplaceFunctions
from coordination.migrations._online import OnlineMigration


class Migration(OnlineMigration):
    dependencies = [("coordination", "0066_counter_deletion")]
    operations = [ReplaceFunctions("0067_queue_repair.sql", requires="concord_queue_publish")]
