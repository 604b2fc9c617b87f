"""Keeps queue messages in order after `manage.py loaddata`.

Importing this module connects the signal receiver that advances the message sequence number.
"""

from typing import Any

from django.db import connections
from django.db.models.signals import post_save

from coordination.queues.stores.tables import QueueMessage, QueueRow

ADVANCE_SEQUENCE = """
SELECT setval('concord_queue_seq', %s) FROM concord_queue_seq WHERE last_value <= %s
"""


def _advance_message_sequence(*, instance: QueueMessage, raw: bool, using: str, **_: Any) -> None:
    """Advance the message sequence number past a message that `loaddata` has restored.

    New messages then queue behind the restored one.
    """
    if not raw:
        return
    if connections[using].vendor == "postgresql":
        # `loaddata` resets only the sequences that belong to a column.
        with connections[using].cursor() as cursor:
            cursor.execute(ADVANCE_SEQUENCE, [instance.seq, instance.seq])
    else:  # the dump may come from PostgreSQL, which does not maintain `last_seq`
        queue = QueueRow.objects.using(using).filter(id=instance.queue_id)
        queue.filter(last_seq__lt=instance.seq).update(last_seq=instance.seq)


post_save.connect(_advance_message_sequence, sender=QueueMessage)
