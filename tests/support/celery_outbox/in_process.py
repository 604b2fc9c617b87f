"""A Celery app under CELERY_OUTBOX, whose messages the test reads from Redis or runs itself."""

import secrets
from contextlib import contextmanager
from types import SimpleNamespace

import pytest
from celery import Celery, _state, current_app
from celery.app.trace import build_tracer
from django.apps import apps
from kombu import Queue

from coordination.celery_outbox.sending import consumers, interception, publishing
from coordination.celery_outbox.sweeper import job
from coordination.celery_outbox.tables import CeleryMessage
from tests.support.transactions import broker
from tests.support.waiting import until


def write(name):
    """Leave an effect in the database."""
    apps.get_model("auth.Group").objects.create(name=f"effect:{secrets.token_hex(4)}:{name}")


def effects():
    groups = apps.get_model("auth.Group").objects.filter(name__startswith="effect:")
    return sorted(group.name.rpartition(":")[2] for group in groups)


def states(using="default"):
    return sorted(CeleryMessage.objects.using(using).values_list("state", flat=True))


def sweep():
    """Run the sweeper as if the leases of all senders had ended."""
    for using in ("default", "bank_a", "bank_b"):
        CeleryMessage.objects.using(using).filter(state="saved").update(due_us=0)
    job.sweep_all()


def _echo(*args, **_):
    return args[-1]


@contextmanager
def _as_current(app):
    """Make an app this thread's current one, as in a worker. Celery 5.5's chords rely on that."""
    previous = _state._tls.current_app
    app.set_current()
    try:
        yield
    finally:
        _state._tls.current_app = previous


class LocalApp:
    """An app with a queue of its own, on the project's broker, which also keeps its results."""

    def __init__(self, **configuration):
        project = current_app.conf
        self.queue = secrets.token_hex(6)
        self.app = Celery("shop", set_as_current=False)
        self.app.conf.update(
            broker_url=project.broker_url,
            broker_transport_options=project.broker_transport_options,
            result_backend=project.broker_url,
            result_expires=None,  # Celery would use a command that redis-py has deprecated
            task_default_queue=self.queue,
        )
        self.app.conf.update(configuration)
        self.echo = self.task(_echo, name="shop.echo")

    def task(self, function=None, **options):
        decorate = self.app.task(shared=False, lazy=False, **options)
        return decorate if function is None else decorate(function)

    def waiting(self):
        """Return the last argument of each message in the queue, oldest first."""
        return [message.args[-1] for message in broker.messages(self.queue)]

    def wait_for(self, *expected):
        """Wait until the queue has that many messages, and compare their last arguments."""
        until(lambda: len(self.waiting()) >= len(expected))
        assert self.waiting() == list(expected), self.waiting()

    def take(self):
        """Remove the next message from the queue, and return it."""
        with self.app.connection_for_read() as connection:
            queue = Queue(self.queue, channel=connection.default_channel)
            return until(lambda: queue.get(no_ack=True))

    def run(self, message=None):
        """Run a message, or the next one, through a worker's tracer. Return its result."""
        message = message or self.take()
        args, kwargs, embedded = message.decode()
        request = message.headers | embedded | {"args": args, "kwargs": kwargs}
        request["delivery_info"] = {"exchange": "", "routing_key": self.queue}
        request |= {key: message.properties.get(key) for key in ("reply_to", "correlation_id")}
        task = self.app.tasks[request["task"]]
        task.__trace__ = build_tracer(task.name, task, app=self.app)
        with _as_current(self.app):
            outcome = task.__trace__(request["id"], args, kwargs, request)
        return outcome.retval if outcome.info is None else outcome.info.retval


@pytest.fixture
def as_in_production(monkeypatch):
    """Use the outbox also outside a transaction, where a project's tests bypass it."""
    monkeypatch.setattr(interception, "testmode", SimpleNamespace(active=lambda: False))


@pytest.fixture
def shop(transactional_db, settings, monkeypatch):
    """Turn the setting on, and return a `LocalApp`."""
    settings.COORDINATION = settings.COORDINATION | {"CELERY_OUTBOX": True}
    monkeypatch.setattr(publishing, "_paused_until", 0.0)
    consumers.cache.clear()
    broker.clear()
    local = LocalApp()
    yield local
    local.app.close()
