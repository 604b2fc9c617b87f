"""The Celery tasks of queues, as other applications call them by name."""

import json
from typing import Any

import pytest
from django.conf import settings as django_settings
from pytest_django import Settings

from coordination import queue
from coordination.queues import tasks
from tests.support.connections.own_redis import OwnRedis
from tests.support.queues.consumption import balanced


@pytest.fixture(autouse=True)
def _own(own_redis: OwnRedis, settings: Settings) -> None:
    settings.COORDINATION = django_settings.COORDINATION | {
        "STORES": {
            "redis": {"BACKEND": "redis", "LOCATION": own_redis.url},
            "zookeeper": {"BACKEND": "zookeeper", "LOCATION": "nowhere:1"},
        },
    }


def assert_error(response: dict[str, Any], code: str, words: str) -> None:
    assert (response["ok"], response["code"], response["applied"]) == (False, code, False)
    assert words in response["message"]


def test_publish_reserve_and_ack() -> None:
    sent = tasks.publish("a", {"n": 1}, op_id="1", headers={"h": 1}, priority=2)
    assert sent["ok"]
    response = tasks.reserve("a", op_id="2", batch=5)
    assert json.loads(json.dumps(response)) == response
    (message,) = response["messages"]
    assert (message["id"], message["body"], message["attempts"]) == (sent["id"], {"n": 1}, 1)
    assert message["headers"] == {"h": 1}
    assert tasks.ack("a", [message["receipt"]], op_id="3") == {
        "ok": True,
        "code": "ok",
        "settled": 1,
    }
    balanced(queue("a"))


def test_duplicate_task_is_applied_once() -> None:
    first, again = (tasks.publish("a", "x", op_id="1") for _ in range(2))
    assert first == again
    taken = [tasks.reserve("a", op_id="2") for _ in range(2)]
    assert taken[0] == taken[1]
    (message,) = taken[0]["messages"]
    acks = [tasks.ack("a", [message["receipt"]], op_id="3") for _ in range(2)]
    assert acks[0] == acks[1]
    assert acks[0]["ok"]
    assert_error(tasks.ack("a", [message["receipt"]], op_id="4"), "stale_receipt", "stale")
    assert tasks.publish("a", "x", op_id="1") == first
    assert queue("a").stats().held == 0
    balanced(queue("a"))


def test_nack_retries_or_dead_letters() -> None:
    tasks.publish("a", "x", op_id="1", eta="2020-01-01T00:00:00+00:00")
    (message,) = tasks.reserve("a", op_id="2")["messages"]
    assert tasks.nack("a", message["receipt"], op_id="3", delay=0, error="later")["ok"]
    (again,) = tasks.reserve("a", op_id="4")["messages"]
    assert again["attempts"] == 2
    assert tasks.nack("a", [again["receipt"]], op_id="5", reject=True)["ok"]
    assert queue("a").stats().dead == 1
    balanced(queue("a"))


def test_bad_input_returns_an_error_response() -> None:
    assert_error(tasks.publish("a ", "x", op_id="1"), "invalid_name", "space")
    assert_error(tasks.publish("a", "x", op_id="1", eta="soon"), "invalid_argument", "ISO 8601")
    assert_error(tasks.publish("a", "x", op_id="1", ttl=5), "invalid_argument", "ttl")
    assert_error(tasks.reserve("a", op_id="1", batch=0), "invalid_argument", "batch")
    assert_error(tasks.reserve("a", op_id="1", wait=5), "invalid_argument", "'wait'")
    assert_error(tasks.ack("a", ["x"], op_id="1", delay=5), "invalid_argument", "'delay'")
    assert_error(tasks.nack("a", ["x"], op_id="1", wait=5), "invalid_argument", "'wait'")
    rejected = tasks.nack("a", ["1.a.b"], op_id="1", reject="false")  # type: ignore[arg-type]
    assert_error(rejected, "invalid_argument", "true or false, not 'false'")
    assert_error(tasks.ack("a", ["nonsense"], op_id="1"), "invalid_argument", "receipt")
    assert_error(tasks.ack("a", {"x": 1}, op_id="1"), "invalid_argument", "list of str")  # type: ignore[arg-type]
    zookeeper = tasks.reserve("a", op_id="1", using="zookeeper")
    assert_error(zookeeper, "not_supported_by_store", "no queues")
