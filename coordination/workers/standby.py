"""Stands in for a Celery worker until its first task arrives, at a fraction of its memory.

The process sends the worker's heartbeats meanwhile, so health reports it if it dies or hangs.
"""

import logging
import os
from collections.abc import Sequence
from contextlib import closing
from typing import Any, Final

from coordination.celery_support.backlog import count_messages
from coordination.connections.celery_broker import Broker
from coordination.exceptions import CoordinationError
from coordination.runtime import clock
from coordination.runtime.shutdown import stop_on_signal
from coordination.workers.heartbeat import INTERVAL_S, ProcessHeartbeat, host
from coordination.workers.types import ProcessKind, ProcessStatus

logger = logging.getLogger(__name__)

POLL_S: Final = 0.5
"""Neither broker announces a message without delivering it, so the standby counts them."""
TIMEOUT_S: Final = 3.0


class WorkerStandby:
    """Watches the queues of a worker that has not started yet."""

    def __init__(self, app: Any, queues: Sequence[str], *, name: str, slots: int) -> None:
        self._app, self._queues, self._slots = app, tuple(queues), slots
        self._template = app.connection_for_read()
        self._driver = self._template.get_transport_cls().driver_type
        self._started_at = clock.monotonic()
        self.heartbeat = ProcessHeartbeat(name, self._report)

    def wait_for_task(self) -> bool:
        """Return True once the worker must start, or False after a stop signal."""
        if not self._is_supported():
            return True
        with stop_on_signal() as stop, closing(Broker(self._template)) as broker:
            try:
                broker.read(self._declare, timeout_s=TIMEOUT_S)
                heartbeat_at = 0.0
                while not stop.is_set() and not broker.read(self._has_task, timeout_s=TIMEOUT_S):
                    if not heartbeat_at:
                        print("ready for tasks, on demand", flush=True)
                    if clock.monotonic() >= heartbeat_at:
                        self.heartbeat.send_if_due()
                        heartbeat_at = clock.monotonic() + INTERVAL_S - POLL_S
                    stop.wait(POLL_S)
                self.heartbeat.send()  # it must last until the worker sends its own
            except CoordinationError as error:
                # Tasks may be waiting unseen. The worker outlasts an outage, and reports it.
                logger.info("Starting the worker, because its queues cannot be counted: %s", error)
        return not stop.is_set()

    def _is_supported(self) -> bool:
        # Other brokers count roughly, and only a worker sets up the delays of quorum queues.
        arguments = [self._app.amqp.queues[name].queue_arguments or {} for name in self._queues]
        is_quorum = any(each.get("x-queue-type") == "quorum" for each in arguments)
        return self._driver in ("redis", "amqp") and not is_quorum

    def _declare(self, connection: Any) -> None:
        # The broker would drop the message of a sender that does not declare the queue.
        for name in self._queues:
            self._app.amqp.queues[name](connection.default_channel).declare()

    def _has_task(self, connection: Any) -> bool:
        if self._driver == "redis":  # where consumers redeliver the tasks of a killed worker
            connection.default_channel.qos.restore_visible()
        # If RabbitMQ has lost a queue, the worker declares it again.
        return any(count_messages(connection, self._queues, if_missing=1).values())

    def _report(self) -> ProcessStatus:
        return ProcessStatus(
            kind=ProcessKind.WORKER,
            host=host(),
            pid=os.getpid(),
            up_ms=round((clock.monotonic() - self._started_at) * 1000),
            queues=self._queues,
            slots=self._slots,
            claims_messages=True,
        )
