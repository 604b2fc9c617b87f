"""Celery queue lengths on RabbitMQ."""

import secrets

import pytest
from celery import Celery

from config.servers import Servers
from coordination.base.celery_api import backlog
from tests.support.connections.rabbitmq_node import Node
from tests.support.deadlines import within
from tests.support.waiting import until

pytestmark = pytest.mark.cases(newest="all")


@pytest.fixture
def app(rabbitmq_url: str, monkeypatch: pytest.MonkeyPatch) -> Celery:
    """A project whose broker is RabbitMQ."""
    app = Celery("other", broker=rabbitmq_url, set_as_current=False)
    monkeypatch.setattr(backlog, "current_app", app)
    return app


@pytest.mark.parametrize("kind", ["classic", "quorum"])
def test_rabbitmq_reports_queue_lengths(app: Celery, kind: str) -> None:
    app.conf.task_default_queue_type = kind
    app.conf.task_create_missing_queue_type = kind
    first, second = (f"test.{secrets.token_hex(4)}" for _ in range(2))
    for _ in range(2):
        app.send_task("nobody.takes.this", queue=first)
    app.send_task("nobody.takes.this", queue=second)
    wanted = {first: 2, "no.such": 0, second: 1}
    until(lambda: backlog.backlog(wanted) == wanted)


def test_queue_that_may_not_be_inspected_is_not_reported_as_empty(app: Celery) -> None:
    name = f"test.{secrets.token_hex(4)}"
    with app.connection_for_write() as connection:
        connection.default_channel.queue_declare(name, exclusive=True)
        until(lambda: backlog.backlog(["no.such"]) == {"no.such": 0})

        assert backlog.backlog([name]) is None


@pytest.mark.alone
def test_frozen_broker_returns_none_within_the_timeout(
    app: Celery, rabbitmq_url: str, servers: Servers
) -> None:
    assert backlog.backlog(["no.such"]) == {"no.such": 0}
    with Node(servers, rabbitmq_url).frozen(), within(2 * backlog.TIMEOUT_S):
        assert backlog.backlog(["no.such"]) is None
