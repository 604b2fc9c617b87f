"""Tests that Celery's broker accepts tasks, and counts those that wait in it."""

from collections.abc import Collection
from contextlib import closing, suppress
from typing import Any

from coordination.base.celery_api import application
from coordination.base.celery_api.backlog import backlog
from coordination.connections.celery.broker import Broker
from coordination.exceptions import StoreUnavailable, Unroutable
from coordination.health.causes import ROLE_CAUSES
from coordination.health.facts import WaitingTasks
from coordination.health.probes.connection_trial import CONNECT_MS
from coordination.health.probes.inspections import DEADLINE_MS, Inspection
from coordination.health.probes.store_pings import PROBE_KEY, address_of, only_write_rejections
from coordination.kernel.urls import MALFORMED
from coordination.runtime import clock
from coordination.workers.supervisor.roles import Role, queues_of


class BrokerConnection:
    """A connection to Celery's broker that stays open between pings."""

    def __init__(self, app: Any) -> None:
        self._app = app
        self._broker: Broker | None = None
        self._trial_broker: Broker | None = None
        self._is_amqp = False
        self.address = address_of(str(app.conf.broker_write_url))

    def ping(self) -> None:
        """Try a write on a Redis or RabbitMQ broker. For any other broker, only connect."""
        if application.has_malformed_broker_url(self._app):
            raise StoreUnavailable(MALFORMED)
        if self._broker is None:
            template = self._app.connection_for_write()
            self._is_amqp = template.get_transport_cls().driver_type == "amqp"
            self._broker = Broker(template)
        if self._is_amqp:
            # RabbitMQ tells only publishers of an alarm. The account may be denied this exchange.
            with suppress(Unroutable):
                self._broker.publish("ping", mandatory=False, exchange="", routing_key=PROBE_KEY)
        else:
            self._broker.read(_ping_broker, timeout_s=DEADLINE_MS / 1000)

    def connect(self) -> None:
        """Open and close a new connection to a Redis broker. RabbitMQ would log each one."""
        template = self._app.connection_for_write()
        if template.get_transport_cls().driver_type == "redis":
            self._trial_broker = self._trial_broker or Broker(template)
            with closing(self._trial_broker) as broker:
                broker.read(_ping_broker, timeout_s=CONNECT_MS / 1000)

    def close(self) -> None:
        """Close the connection. Never raises."""
        if self._broker is not None:
            self._broker.close()


def _ping_broker(connection: Any) -> None:
    if connection.transport.driver_type == "redis":
        client = connection.default_channel.client
        client.ping()
        with only_write_rejections():
            client.set(PROBE_KEY, "", xx=True)


class WaitingTaskInspection(Inspection):
    """Counts the tasks for the workers that a project needs only once it sends them any."""

    every_s = 15.0

    def __init__(self, roles: Collection[Role], node: str) -> None:
        super().__init__()
        self.causes = frozenset(ROLE_CAUSES[role] for role in roles)
        self._queues = {role: queues_of(role, node) for role in roles}
        self._waiting: dict[Role, WaitingTasks] = {}

    def _find(self) -> Collection[WaitingTasks]:
        counts = backlog(name for names in self._queues.values() for name in names)
        if counts is not None:
            before, self._waiting = self._waiting, {}
            for role, names in self._queues.items():
                if tasks := sum(counts[name] for name in names):
                    has_not_shrunk = role in before and before[role].tasks <= tasks
                    since_ms = before[role].since_ms if has_not_shrunk else clock.time_ms()
                    self._waiting[role] = WaitingTasks(role, tasks, since_ms)
        return self._waiting.values()
