"""Adds the indexes from which the lists read their first page and their quick filters."""

from coordination.migrations._indexes import AddPostgreSQLIndex
from coordination.migrations._online import OnlineMigration

# Not a partial index, because the planner ignores the statistics of those.
COUNTER_STATE = """((CASE
    WHEN shard > 0 THEN 'shard'
    WHEN disputed > '' THEN 'disputed'
    WHEN gap THEN 'unknown'
    WHEN last ->> 'kind' = 'counter.deleted' THEN 'deleted'
    WHEN value = minimum OR value = maximum THEN 'at_bound'
    ELSE 'normal' END), name COLLATE "C")"""


class Migration(OnlineMigration):
    dependencies = [("coordination", "0069_empty_queues")]
    operations = [
        AddPostgreSQLIndex(
            "concord_counterrec_state", table="concord_counter_record", definition=COUNTER_STATE
        ),
        AddPostgreSQLIndex(
            "concord_lockrec_unreleased",
            table="concord_lock_record",
            definition="(holding, changed_at) WHERE holding > 0 OR last_end = 'expired'",
        ),
        AddPostgreSQLIndex(
            "concord_tx_heuristic",
            table="concord_transaction",
            definition="(created_at) WHERE heuristic > ''",
        ),
        AddPostgreSQLIndex(
            "concord_tx_key", table="concord_transaction", definition="(key) WHERE key IS NOT NULL"
        ),
        AddPostgreSQLIndex(
            "concord_queue_sweep_began", table="concord_queue_sweep", definition="(began_at)"
        ),
        # The name of an entry for many selected rows can be too long for a B-tree.
        AddPostgreSQLIndex(
            "concord_audit_name", table="concord_audit_entry", definition="USING hash (name)"
        ),
    ]
