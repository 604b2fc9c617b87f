"""Makes the functions of queues refer to lanes by name. Their results and plans stay the same."""

from coordination.migrations._functions import ReplaceFunctions
from coordination.migrations._online import OnlineMigration


class Migration(OnlineMigration):
    dependencies = [("coordination", "0073_queue_indexes")]
    operations = [ReplaceFunctions("0074_queue_lanes.sql", requires="concord_queue_publish")]
