"""Lets a transaction commit under a lapsed lease, if nobody else has had the lock since."""

from coordination.migrations._functions import ReplaceFunctions
from coordination.migrations._online import OnlineMigration


class Migration(OnlineMigration):
    dependencies = [("coordination", "0087_unused_functions")]
    operations = [ReplaceFunctions("0088_lapsed_pins.sql", requires="concord_lock_acquire")]
