"""Lets a waiting message be found by its id without reading its queue."""

from django.db import models
from django.db.models import F, Q
from django.db.models.lookups import LessThan

from coordination.migrations._functions import ReplaceFunctions
from coordination.migrations._indexes import AddIndexOnline
from coordination.migrations._online import OnlineMigration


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
    ]
