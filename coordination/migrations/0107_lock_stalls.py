"""Gives a lock's holder time to reconnect after a stall of PostgreSQL."""

from coordination.migrations._functions import ReplaceFunctions
from coordination.migrations._online import OnlineMigration


class Migration(OnlineMigration):
    dependencies = [("coordination", "0106_format_10")]
    operations = [ReplaceFunctions("0107_lock_stalls.sql", requires="concord_lock_acquire")]
