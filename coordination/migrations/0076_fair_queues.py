"""Puts a message behind the ready ones when its delay ends."""

from coordination.migrations._functions import ReplaceFunctions
from coordination.migrations._online import OnlineMigration


class Migration(OnlineMigration):
    dependencies = [("coordination", "0075_commit_records")]
    operations = [ReplaceFunctions("0076_fair_queues.sql", requires="concord_queue_publish")]
