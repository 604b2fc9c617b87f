"""A message on its way to the broker."""

import logging
import math
import secrets
from dataclasses import dataclass, field
from typing import Any

from coordination import conf
from coordination.celery_outbox.core import row_header
from coordination.celery_outbox.core.row_header import HEADER, RowHeader
from coordination.connections.celery_messages import EncodedMessage
from coordination.exceptions import CoordinationError

logger = logging.getLogger(__name__)


@dataclass(slots=True, kw_only=True)
class OutgoingTask:
    """A task's encoded message, and the row that stands for it."""

    app: Any
    name: str
    message: EncodedMessage
    queue: str
    """Empty if no worker can claim the message."""
    id: str = field(default_factory=lambda: secrets.token_hex(16))
    event: EncodedMessage | None = None
    """Celery's task-sent event, which need not arrive."""
    leased_at: float = -math.inf
    """The monotonic time at which this process inserted the row with a lease, if it did."""

    @property
    def task_id(self) -> str:
        """The id by which Celery knows the task."""
        return self.message.task_id

    @property
    def retries(self) -> int:
        """How many retries have preceded this message."""
        return int(self.message.headers.get("retries") or 0)

    def publish(self, *, row_in: str | None) -> None:
        """Publish a copy that names its row in that database, if any. Raises as `Broker` does."""
        extra = {}
        if row_in is not None and self.queue:
            row = RowHeader(conf.current().node, row_in, self.id, secrets.token_hex(16))
            extra[HEADER] = row_header.encode(row, self.message.headers)
        self.message.publish(self.app, headers=extra, mandatory=bool(self.queue))
        if self.event is not None:
            try:
                self.event.publish(self.app, headers={}, mandatory=False)
            except CoordinationError as error:
                logger.info("Could not send Celery's task-sent event: %s", error)
