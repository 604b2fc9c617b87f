"""Adds the indexes by which an object's page finds its entries in the audit log."""

from coordination.migrations._indexes import AddPostgreSQLIndex
from coordination.migrations._online import OnlineMigration

# Without `fastupdate`, no search has to scan the ids of the latest bulk actions.
MENTIONS = """USING gin ((
    jsonb_path_query_array(before, '$.ids[*][*]')
    || jsonb_path_query_array(before, '$.message')
    || jsonb_path_query_array(before, '$.message_id')
    || jsonb_path_query_array(before, '$.only')
    || jsonb_path_query_array(before, '$.op')
    || jsonb_path_query_array(before, '$.queue')
    || jsonb_path_query_array(before, '$.source')
    || jsonb_path_query_array(before, '$.to')
    || jsonb_path_query_array(after, '$.bulk_operations.keyvalue().key', '{}', true)
    || jsonb_path_query_array(after, '$.changed_ids[*][*]')
    || jsonb_path_query_array(after, '$.result_id')
) jsonb_path_ops) WITH (fastupdate = off)"""


class Migration(OnlineMigration):
    dependencies = [("coordination", "0103_celery_endings")]
    operations = [
        # Not a partial index, because the planner ignores the statistics of those.
        AddPostgreSQLIndex(
            "concord_audit_trail",
            table="concord_audit_entry",
            definition="(left(name, 200), coalesce(at, at), number)",
        ),
        AddPostgreSQLIndex(
            "concord_audit_mentions", table="concord_audit_entry", definition=MENTIONS
        ),
    ]
