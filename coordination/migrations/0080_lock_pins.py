"""Lets a committing transaction pin its lock's lease, which then cannot be removed."""

from coordination.migrations._functions import ReplaceFunctions
from coordination.migrations._online import OnlineMigration


class Migration(OnlineMigration):
    dependencies = [("coordination", "0079_commit_counts")]
    operations = [ReplaceFunctions("0080_lock_pins.sql", requires="concord_lock_acquire")]
