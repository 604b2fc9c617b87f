"""Indexes waiting messages by id, and the records of queues for their pages."""

from django.db import models
from django.db.models import F, Q
from django.db.models.lookups import LessThan

from coordination.migrations._functions import ReplaceFunctions
from coordination.migrations._indexes import AddIndexOnline, AddPostgreSQLIndex
from coordination.migrations._online import OnlineMigration

LIST_ORDER = """((CASE
    WHEN NOT (disputed = '') THEN 0
    WHEN name LIKE '%.dlq' THEN 3
    WHEN publishing_paused OR consuming_paused OR dead > 0 THEN 1
    ELSE 2 END), name COLLATE "C", key COLLATE "C")"""


class Migration(OnlineMigration):
    dependencies = [("coordination", "0072_task_indexes")]
    operations = [
        AddIndexOnline(
            "queuemessage",
            models.Index(
                fields=("message",),
                condition=Q(LessThan(F("stage") + 0, 4)),
                name="concord_queue_message_id",
            ),
        ),
        ReplaceFunctions("0073_queue_lookups.sql", requires="concord_queue_publish"),
        AddPostgreSQLIndex(
            "concord_queuerec_rank", table="concord_queue_record", definition=LIST_ORDER
        ),
        AddPostgreSQLIndex(
            "concord_queuerec_sources", table="concord_queue_record", definition="(dead_letter)"
        ),
    ]
