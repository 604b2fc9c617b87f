"""A message on its way to the broker."""

import logging
import math
import secrets
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final

from coordination import conf
from coordination.celery_outbox.core import row_header, second_copies
from coordination.celery_outbox.core.row_header import HEADER, RowHeader
from coordination.celery_outbox.core.second_copies import QueueConsumers, SecondCopy, TaskKind
from coordination.connections.celery import broker as celery_broker
from coordination.connections.celery import strategies as celery_strategies
from coordination.connections.celery.broker import BrokerMessage
from coordination.connections.celery.calls import SUCCESSORS_HEADER
from coordination.connections.celery.messages import EncodedMessage
from coordination.exceptions import CoordinationError

logger = logging.getLogger(__name__)

OWN_STRATEGY_HEADER: Final = "concord_own_strategy"
"""A header of the stored message only. The sweeper may not have imported the task."""
LOCK_KEY_HEADER: Final = "concord_lock_key"
"""The key of a unique task's lock, which only the caller can compute from any arguments."""
SUBSTITUTES_HEADER: Final = "concord_reprs"
"""The call's `argsrepr` and `kwargsrepr`, which a retry inherits. Empty if it has given none."""
PARAMETERS_HEADER: Final = "concord_parameters"
"""By name, the `Parameters` of the task and its successors, which other processes may lack."""
HAS_SECRETS_HEADER: Final = "concord_has_secrets"
"""Whether anything is hidden in a body that only a worker can decode."""
_UNPUBLISHED_HEADERS: Final = frozenset(
    {OWN_STRATEGY_HEADER, LOCK_KEY_HEADER, SUCCESSORS_HEADER, PARAMETERS_HEADER, HAS_SECRETS_HEADER}
)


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

    def __post_init__(self) -> None:
        if celery_strategies.has_own_strategy(self.app, self.name):
            self.add_header(OWN_STRATEGY_HEADER, value=True)

    def add_header(self, name: str, *, value: object) -> None:
        """Add a header to the message that is stored."""
        self.message = self.message.with_headers(self.message.headers | {name: value})

    @property
    def task_id(self) -> str:
        """The id by which Celery knows the task."""
        return self.message.task_id

    @property
    def retries(self) -> int:
        """How many retries have preceded this message."""
        return int(self.message.headers.get("retries") or 0)

    def second_copy(
        self, consumers: Mapping[str, QueueConsumers] | None, *, age_us: int = 0
    ) -> SecondCopy:
        """Return what would become of a second copy, given the consumers of each known queue."""
        if OWN_STRATEGY_HEADER in self.message.headers:
            kind = TaskKind.OWN_STRATEGY
        elif celery_strategies.is_registered(self.app, self.name):
            kind = TaskKind.ORDINARY
        else:
            kind = TaskKind.UNREGISTERED
        of_queue = None if consumers is None else consumers.get(self.queue, QueueConsumers())
        return second_copies.judge(
            is_followed=bool(self.queue), kind=kind, consumers=of_queue, age_us=age_us
        )

    def copy(self, *, row_in: str | None) -> BrokerMessage:
        """Return a new copy of the message, which names its row in that database, if any."""
        message, extra = self.message, {}
        unpublished = _UNPUBLISHED_HEADERS
        if not (row_in and self.queue) and not message.headers.get(SUBSTITUTES_HEADER):
            unpublished |= {SUBSTITUTES_HEADER}  # a message without a row is exactly Celery's
        if not unpublished.isdisjoint(message.headers):
            headers = {k: v for k, v in message.headers.items() if k not in unpublished}
            message = message.with_headers(headers)
        if row_in is not None and self.queue:
            row = RowHeader(conf.current().node, row_in, self.id, secrets.token_hex(16))
            extra[HEADER] = row_header.encode(row, message.headers)
        publish = partial(message.publish, self.app, headers=extra, mandatory=bool(self.queue))
        return celery_broker.collect(publish)

    def publish(self, *, row_in: str | None) -> None:
        """Publish one copy, and never a second. Raises as `Broker.publish` does."""
        broker = celery_broker.broker_of(self.app)
        (error,) = broker.publish_all([self.copy(row_in=row_in)], may_repeat=False).errors
        if error is not None:
            raise error
        publish_events([self])


def publish_events(tasks: Sequence[OutgoingTask]) -> None:
    """Publish the task-sent events of messages that the broker has confirmed together."""
    events = [
        celery_broker.collect(partial(task.event.publish, task.app, headers={}, mandatory=False))
        for task in tasks
        if task.event is not None
    ]
    if not events:
        return
    try:
        celery_broker.broker_of(tasks[0].app).publish_all(events, may_repeat=True)
    except CoordinationError as error:
        logger.info("Could not send Celery's task-sent event: %s", error)
