"""Records the runs of a task that used no attempt."""

from coordination.migrations._functions import ReplaceFunctions
from coordination.migrations._online import OnlineMigration


class Migration(OnlineMigration):
    dependencies = [("coordination", "0076_fair_queues")]
    operations = [ReplaceFunctions("0077_free_runs.sql", requires="concord_task_start")]
