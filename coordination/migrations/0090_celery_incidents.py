"""On the way back, ends the open incidents whose causes 0.7 does not know, and would never close."""

from coordination.migrations._online import OnlineMigration
from coordination.migrations._postgresql import RunPostgreSQL

END_NEWER_INCIDENTS = """
UPDATE concord_incident SET ended_at = last_seen_at WHERE ended_at IS NULL AND cause IN (
    'celery_worker_missing', 'celery_tasks_held', 'celery_tasks_lost', 'celery_task_failing')"""


class Migration(OnlineMigration):
    dependencies = [("coordination", "0089_celery_outbox")]
    operations = [RunPostgreSQL("", END_NEWER_INCIDENTS, requires="concord_incident")]
