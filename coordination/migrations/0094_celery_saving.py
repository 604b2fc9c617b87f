"""Saves a Celery message with its broker, and drops an index that repeats the primary key."""

from coordination.migrations._functions import ReplaceFunctions
from coordination.migrations._online import OnlineMigration
from coordination.migrations._postgresql import RunPostgreSQL

TABLE = "concord_celery_message"


class Migration(OnlineMigration):
    dependencies = [("coordination", "0093_celery_evidence")]
    locked_tables = [TABLE]
    operations = [
        ReplaceFunctions("0094_celery_saving.sql", requires="concord_celery_save"),
        # No release reads Django's index for LIKE, so the reverse does not block writes to build it.
        RunPostgreSQL(f"DROP INDEX IF EXISTS {TABLE}_id_7dc0320c_like", "", requires=TABLE),
    ]
