"""A project's Celery settings neither divert nor break the messages that Concord sends."""

import json
import subprocess
import sys

import pytest
from celery import Celery, current_app, signature
from django.conf import settings as django_settings
from kombu import Exchange, Queue

from coordination.base.celery_api import signatures
from coordination.exceptions import InvalidArgument
from coordination.health.checks import check_server_settings
from coordination.health.doctor import broker as broker_probe
from coordination.locks import task_handlers
from coordination.locks.continuations import runner
from coordination.locks.continuations.tables import Continuation
from coordination.transactions.core.types import Phase
from coordination.transactions.messaging import dispatch
from tests.support.transactions import broker

pytestmark = pytest.mark.cases(oldest="all")

CATCH_ALL = {"*": {"queue": "all", "exchange": "all", "routing_key": "all"}}
ONLY_ALL = {"task_create_missing_queues": False, "task_queues": [Queue("all")]}


@pytest.fixture
def configure():
    """Make a Celery app with the given settings the current one."""
    original, apps = current_app._get_current_object(), []

    def configure(**options):
        apps.append(app := Celery("shop", broker=django_settings.CELERY_BROKER_URL, fixups=[]))
        app.conf.update(options)
        with app.connection_for_write() as connection:
            Queue("all", Exchange("all"), "all").bind(connection).declare()
        return app

    broker.clear()
    yield configure
    original.set_current()
    for app in apps:
        app.close()
    broker.clear()


def waiting():
    """Return the content types of the waiting messages, by queue."""
    with broker.queues() as client:
        return {
            name.decode(): [json.loads(raw)["content-type"] for raw in client.lrange(name, 0, -1)]
            for name in client.scan_iter(_type="list")
        }


@pytest.mark.parametrize(
    "options",
    [
        {"task_routes": CATCH_ALL},
        {"task_routes": [lambda *_, **__: {"exchange": "all", "routing_key": "all"}]},
        {"task_routes": {"*": {"queue": "all", "serializer": "pickle"}}},
        # Celery before 5.7 sends nothing at all if its default queue is missing.
        ONLY_ALL | {"task_default_queue": "all"},
        ONLY_ALL | {"task_default_queue": "all", "task_routes": {"*": "missing"}},
        {
            "task_queues": [Queue("all"), Queue("shop.prepare")],
            # Not "all": kombu's pooled connections remember that exchange as a direct one.
            "task_default_exchange": "topics",
            "task_default_exchange_type": "topic",
            "task_default_routing_key": "all",
        },
    ],
)
def test_transaction_message_reaches_its_own_queue_alone_as_json(configure, options):
    app = configure(**options)
    consumed = set(app.amqp.queues)

    assert dispatch.send(Phase.PREPARE, {"gid": [0]}, node="shop")

    assert waiting() == {"shop.prepare": ["application/json"]}
    assert app.conf.task_create_missing_queues or set(app.amqp.queues) == consumed


@pytest.mark.parametrize(("options", "queue"), [({"queue": "mail"}, "mail"), ({}, "all")])
def test_callback_follows_the_routes_unless_it_names_a_queue(configure, options, queue):
    configure(task_routes=CATCH_ALL)

    assert dispatch.send_signature(dict(signature("shop.mail", **options)))

    assert list(waiting()) == [queue]


@pytest.mark.django_db(transaction=True)
def test_lock_continuation_reaches_the_queue_that_it_names(configure, settings):
    settings.COORDINATION = settings.COORDINATION | {"CONTINUATIONS": ["shop.*"]}
    configure(task_routes=CATCH_ALL)
    then = dict(signature("shop.mail", queue="mail"))

    task_handlers.acquire("routed", then=then, op_id="routed", ttl=30)
    row = Continuation.objects.get()
    assert runner.run(row.id, row.attempt) == "sent"
    task_handlers.release("routed", grant=row.request().id)

    assert [message.task for message in broker.messages("mail")] == ["shop.mail"]


def test_callback_to_a_queue_that_celery_would_reject_is_refused_at_once(configure, settings):
    settings.COORDINATION = settings.COORDINATION | {"CONTINUATIONS": ["shop.*"]}
    configure(**ONLY_ALL)

    assert signatures.to_payload(signature("shop.mail", queue="all"), what="then")
    with pytest.raises(InvalidArgument, match=r"'mail'.*CELERY_TASK_QUEUES"):
        signatures.to_payload(signature("shop.mail", queue="mail"), what="then")
    with pytest.raises(InvalidArgument, match=r"route 'coordination\.lock\.run_granted'"):
        task_handlers.run_locked("routed", dict(signature("shop.mail")), op_id="refused")


def test_w152_names_the_queues_that_no_worker_could_consume(configure, settings):
    settings.COORDINATION = {"NODE": "shop", "PARTICIPANTS": [("*", "shop")]}
    configure(task_create_missing_queues=False, task_queues=[Queue("shop.prepare")])

    (warning,) = check_server_settings(None)

    assert warning.id == "concord.W152"
    assert "lacks shop.finish." in warning.msg


def test_doctor_does_not_show_a_broker_password_that_is_not_percent_encoded():
    app = Celery("shop", broker="redis://:hunter2/@127.0.0.1:1", set_as_current=False, fixups=[])

    probe = broker_probe.probe(app)

    assert not probe.answered
    assert "hunter2" not in str(probe)


FRESH_PROCESS = """
import django, types
django.setup()
from celery import current_app
from coordination.locks.continuations import dispatch, repository, runner
current_app.conf.update(CELERY_TASK_ALWAYS_EAGER=True)
runner.run, repository.mark_sent = lambda *args: print("ran", *args), lambda row: None
dispatch.send(types.SimpleNamespace(state="granted", id="first", attempt=1))
"""


def test_eager_continuation_runs_in_a_process_that_has_not_imported_concords_tasks():
    done = subprocess.run(
        [sys.executable, "-c", FRESH_PROCESS], capture_output=True, text=True, check=True
    )

    assert "ran first 1" in done.stdout
