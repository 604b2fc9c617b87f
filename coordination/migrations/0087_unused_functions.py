"""Drops the functions that only processes of releases before 0.5 call."""

from coordination.migrations._functions import DropFunctions
from coordination.migrations._online import OnlineMigration


class Migration(OnlineMigration):
    dependencies = [("coordination", "0086_slow_database_incidents")]
    operations = [
        DropFunctions("concord_claim", requires="concord_vote"),
        DropFunctions("concord_counter_forget", requires="concord_counter_change"),
        DropFunctions("concord_lock_admits", "concord_lock_take", requires="concord_lock_acquire"),
        DropFunctions(
            "concord_queue_next_of_group", "concord_queue_place", requires="concord_queue_publish"
        ),
    ]
