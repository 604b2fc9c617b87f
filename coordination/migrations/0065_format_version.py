"""Reserves this migration's number."""

from coordination.migrations._online import OnlineMigration


class Migration(OnlineMigration):
    dependencies = [("coordination", "0064_schedule_states")]
    operations = []
