"""Keeps PostgreSQL queues fast behind an old snapshot, and their publishers from blocking.

The new columns and indexes exist only on PostgreSQL and belong to no model, so `dumpdata` leaves
them out.
"""

from coordination.migrations._functions import ReplaceFunctions
from coordination.migrations._indexes import AddPostgreSQLIndex
from coordination.migrations._online import OnlineMigration

REVERSE = """
ALTER TABLE concord_queue_tally DROP writer, DROP horizon, DROP pending;
ALTER TABLE concord_queue_depth DROP spans, DROP writer, DROP horizon, DROP pending;
CREATE INDEX concord_queue_depth_queue ON concord_queue_depth (queue_id);
CREATE INDEX concord_queue_depth_unmerged ON concord_queue_depth (merged) WHERE NOT merged"""


class Migration(OnlineMigration):
    dependencies = [("coordination", "0050_postgresql_holds")]
    locked_tables = [
        "concord_queue",
        "concord_queue_message",
        "concord_queue_tally",
        "concord_queue_depth",
        "concord_queue_waiter",
    ]
    operations = [
        AddPostgreSQLIndex(
            "concord_queue_waiter_until",
            table="concord_queue_waiter",
            definition="((queue_id + 0), until_us)",
            requires="concord_queue_publish",
        ),
        # The condition differs from that of concord_queue_group, so that no query can use both.
        AddPostgreSQLIndex(
            "concord_queue_grouped",
            table="concord_queue_message",
            definition="((queue_id + 0), (seq + 0)) WHERE length(grp) > 0",
            requires="concord_queue_publish",
        ),
        ReplaceFunctions(
            "0051_queue_functions.sql", requires="concord_queue_publish", reverse_sql=REVERSE
        ),
    ]
