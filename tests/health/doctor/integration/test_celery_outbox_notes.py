"""The doctor's notes on the routes and brokers on which the Celery outbox gives less."""

import json
import re
import secrets

import pytest
from celery import Celery
from kombu import Exchange, Queue
from kombu.common import Broadcast

from coordination.celery_outbox.operator import outbox_coverage
from coordination.health.doctor import celery_outbox, report
from tests.support.celery_outbox.site import celery_site
from tests.support.connections.own_redis import OwnRedis
from tests.support.connections.rabbitmq_node import Node
from tests.support.supervisor.projects import UserProject

TOPIC = Exchange("topics", "topic")


@pytest.fixture(autouse=True)
def _outbox(settings, monkeypatch):
    settings.COORDINATION = settings.COORDINATION | {"CELERY_OUTBOX": ["!shop.excluded"]}
    monkeypatch.delenv("CELERY_BROKER_URL", raising=False)
    monkeypatch.setenv("CELERY_SKIP_CHECKS", "true")  # so that the doctor's own value is undone


def create_app(url="amqp://unused.invalid", **configuration):
    app = Celery("shop", broker=url, set_as_current=False)
    app.conf.update(configuration)
    return app


def evidence(app):
    return outbox_coverage.read_broker(app, watch=None).text


def test_each_unfollowed_route_is_named_with_its_tasks():
    app = create_app(
        task_queues=[
            Queue("celery"),
            Queue("mail", TOPIC, "mail", queue_arguments={"x-queue-type": "quorum"}),
            Queue("bulk", Exchange("other", "topic"), "bulk.mail"),
            Queue("news", TOPIC, "news.*"),
            Queue("sport", TOPIC, "*.sport"),
            Broadcast("everyone", routing_key="all"),
        ],
        task_routes={
            "shop.mail": {"queue": "mail"},
            "shop.re*": {"queue": "everyone"},
            "shop.scores": {"queue": "news", "routing_key": "news.sport"},
            "shop.excluded": {"queue": "news", "routing_key": "weather"},
            "billing.*": {"exchange": "billing", "routing_key": "pay"},
        },
    )

    @app.task(name="shop.reload", shared=False)
    def reload():
        pass

    probe = celery_outbox.probe_routes(app)

    several = "the app's bindings lead to several queues."
    assert dict(line.split(": ") for line in probe.detail.splitlines()[1:-1]) == {
        "Messages to the exchange 'billing' with the key 'pay' (billing.*)": (
            "no queue that the app declares is certain to get them."
        ),
        "Messages to the exchange 'everyone' with the key 'all' (shop.re*, shop.reload)": (
            "the exchange is neither direct nor topic."
        ),
        "Messages to the exchange 'topics' with the key 'news.sport' (shop.scores)": several,
        "Messages with a countdown for the queue 'bulk'": several,
    }
    text = "\n".join(report.as_lines(report.DoctorFindings([probe], [], None)))
    assert text.startswith("note  celery routes")
    assert text.endswith("nor shown as lost.\nNo problems found.")


def test_followed_routes_get_no_note_unless_the_protocol_is_1():
    assert celery_outbox.probe_routes(create_app()).detail == ""
    assert celery_outbox.probe_routes(create_app(task_default_exchange_type="topic")).detail == ""
    assert "task_protocol is 1" in celery_outbox.probe_routes(create_app(task_protocol=1)).detail


@pytest.mark.parametrize(
    ("options", "is_hidden"),
    [
        (("--rename-command", "INFO", ""), True),
        (("--user", "default", "on", "nopass", "~*", "+@all", "-info"), True),
        (("--maxmemory-policy", "allkeys-lru"), False),
        ((), False),
    ],
    ids=["renamed", "denied", "evicting", "default"],
)
def test_redis_without_info_is_named(tmp_path, options, is_hidden):
    server = OwnRedis(tmp_path, *options)
    try:
        detail = evidence(create_app(server.url))
    finally:
        server.kill()

    assert ("Redis refuses INFO" if is_hidden else "no sweeper") in detail


def test_another_kind_of_broker_is_told_what_it_gets_and_what_not():
    detail = celery_outbox.probe_transport(create_app("memory://")).detail

    gets, _, lacks = detail.partition("It does not get")
    assert "'memory' is neither Redis nor RabbitMQ" in gets
    assert all(text in gets for text in ("commit with their transaction", "@once"))
    assert all(text in lacks for text in ("Up to 100", "confirm", "acks_late", "without Concord"))


def test_command_names_another_kind_of_broker_before_the_outbox_is_on(tmp_path):
    project = UserProject(tmp_path, "CELERY_BROKER_URL = 'memory://'")
    assert project.manage("migrate").returncode == 0

    doctor = project.manage("concord", "doctor")

    assert doctor.returncode == 0, doctor.stdout
    assert re.search("note +celery transport +the transport 'memory'", doctor.stdout)


def test_redis_and_rabbitmq_have_no_note_without_the_outbox(settings):
    settings.COORDINATION = settings.COORDINATION | {"CELERY_OUTBOX": False}

    assert celery_outbox.probe_transport(create_app()).detail == ""


def test_another_kind_of_broker_gets_what_the_note_says(request):
    folders = {"data_folder_in": ".", "data_folder_out": "."}
    options = {"CELERY_BROKER_URL": "filesystem://", "CELERY_BROKER_TRANSPORT_OPTIONS": folders}
    with celery_site(request, "redis") as site:  # whose Redis stays unused
        site.call = site.caller(**options)
        site.sweeper(**options)
        worker = site.worker("celery", **options).ready()
        site.send("atomic", "crashed", "celery", crashes=1)
        site.wait(lambda: site.hurry("celery") or site.effects("crashed"))
        site.settled("celery")
        worker.stop()

        site.send("plain", "vanished", "celery")
        (message,) = site.wait(lambda: [*site.folder.glob("*.celery.msg")])
        message.unlink()
        site.worker("celery", **options).ready()

        site.wait(lambda: site.hurry("celery") or site.effects("vanished"))
        assert site.settled("celery", "task, state, sends") == {
            ("once", "succeeded", 2): 1,
            ("plain", "succeeded", 2): 1,
        }
        assert site.rows("celery", "task, reason")["plain", "broker_hidden"] == 1
        assert (site.effects("crashed"), site.effects("vanished")) == (1, 1)


def test_rabbitmq_user_who_may_not_create_the_marker_is_named(servers, rabbitmq_url):
    node, name = Node(servers, rabbitmq_url), secrets.token_hex(6)
    app = create_app(f"{node.url.rpartition('/')[0]}/{name}")
    node.control("add_vhost", name)
    try:
        node.control("set_permissions", "-p", name, "concord", "^celery", ".*", ".*")
        assert "may not create the queue concord." in evidence(app)

        node.control("set_permissions", "-p", name, "concord", ".*", ".*", ".*")
        assert "no sweeper" in evidence(app)
    finally:
        node.control("delete_vhost", name)


def test_command_reports_a_note_and_succeeds(request):
    with celery_site(request, "redis") as site:
        doctor = site.start("doctor", "-m", "django", "concord", "doctor", "--json")

        assert doctor.popen.wait(60) == 0, doctor.log()
        servers = json.loads(doctor.log())["servers"]

    (note,) = (each for each in servers if each["name"] == "celery routes")
    assert note["finding"] == "note"
    assert "the exchange 'everyone'" in note["detail"]
