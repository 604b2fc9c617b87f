"""On the way back, ends the open incidents whose cause 0.6 does not know, and would never close."""

from coordination.migrations._online import OnlineMigration
from coordination.migrations._postgresql import RunPostgreSQL

END_NEWER_INCIDENTS = """
UPDATE concord_incident SET ended_at = last_seen_at
WHERE ended_at IS NULL AND cause = 'database_slow'"""


class Migration(OnlineMigration):
    dependencies = [("coordination", "0085_coordinator_plans")]
    operations = [RunPostgreSQL("", END_NEWER_INCIDENTS, requires="concord_incident")]
