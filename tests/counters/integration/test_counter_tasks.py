"""The Celery tasks of counters, called by name as another app would."""

import json
from typing import Any

import pytest
from celery import chain, group
from django.conf import settings as django_settings
from pytest_django import Settings

from coordination import counter
from coordination.counters import tasks
from tests.support.connections.own_redis import OwnRedis


@pytest.fixture(autouse=True)
def _own(own_redis: OwnRedis, settings: Settings) -> None:
    settings.COORDINATION = django_settings.COORDINATION | {
        "STORES": {"redis": {"BACKEND": "redis", "LOCATION": own_redis.url}},
    }


def refused(told: dict[str, Any], code: str, words: str) -> None:
    assert (told["ok"], told["code"], told["applied"]) == (False, code, False)
    assert words in told["message"]


def test_the_task_id_is_the_op_id_so_that_a_redelivery_counts_once() -> None:
    first, again = (
        tasks.counter_add.apply(args=("a", 5), kwargs={"initial": 1}, task_id="7f3a").get()
        for _ in range(2)
    )

    assert first == again == {"ok": True, "code": "ok", "value": 6}
    assert tasks.counter_add.apply(args=("a",), task_id="other").get()["value"] == 7
    assert tasks.counter_get.apply(args=("a",)).get() == {
        "ok": True,
        "code": "ok",
        "value": 7,
        "version": 2,
    }


def test_a_redelivered_delete_spares_the_new_counter() -> None:
    for op_id in ("first", "second"):
        assert tasks.counter_add("a", op_id=op_id)["value"] == 1
        response = tasks.counter_delete.apply(args=("a",), task_id="delete").get()
        assert response == {"ok": True, "code": "ok", "deleted": True}
    assert tasks.counter_get("a")["value"] == 1


def test_redelivered_compare_and_set_gets_the_first_result() -> None:
    for _ in range(2):
        told = tasks.counter_compare_and_set.apply(args=("a", 0, 5), task_id="cas").get()
        assert told == {"ok": True, "code": "ok", "written": True}
    missed = tasks.counter_compare_and_set.apply(args=("a", 0, 5), task_id="next").get()
    assert (missed["ok"], missed["written"]) == (True, False)
    assert counter("a").read() == (5, 1)


def test_errors_are_returned_as_json() -> None:
    told = tasks.counter_add("a", -1, op_id="x", minimum=0)
    assert json.loads(json.dumps(told)) == told
    refused(told, "bound_exceeded", "Nothing was written")
    refused(tasks.counter_add("a", 1.5, op_id="y"), "invalid_argument", "must be an int")
    refused(tasks.counter_add("a", 1), "invalid_argument", "op_id")
    refused(tasks.counter_add("a ", 1, op_id="z"), "invalid_name", "space")
    refused(tasks.counter_add("a", 1, op_id="z", timeout=5), "invalid_argument", "'timeout'")
    refused(tasks.counter_add("a", 1, op_id="z", using="no"), "invalid_argument", "no")
    refused(
        tasks.counter_compare_and_set("a", 0, 1, op_id="z", shards=2),
        "not_supported_by_store",
        "shards",
    )
    assert counter("a").read() == (0, 0)


def test_op_id_may_be_an_int_but_not_none() -> None:
    assert [tasks.counter_add("a", op_id=op_id)["value"] for op_id in (17, "17")] == [1, 1]
    refused(tasks.counter_add("a", op_id=None), "invalid_argument", "op_id")


def test_mistyped_option_gets_a_suggestion() -> None:
    refused(tasks.counter_add("a", op_id="x", amout=2), "invalid_argument", "mean 'amount'")
    refused(tasks.counter_get("a", intial=2), "invalid_argument", "mean 'initial'")
    assert counter("a").read() == (0, 0)


def test_op_id_reused_for_another_change_is_rejected() -> None:
    tasks.counter_add("a", 1, op_id="x")

    refused(tasks.counter_add("a", 2, op_id="x"), "invalid_argument", "already used")
    assert tasks.counter_get("a", shards=2) == {"ok": True, "code": "ok", "value": 1}


def test_unreachable_store_is_returned_as_an_error(own_redis: OwnRedis) -> None:
    own_redis.kill()
    try:
        told = tasks.counter_add("a", 1, op_id="x")
    finally:
        own_redis.start()

    refused(told, "store_unavailable", "not sent")
    assert tasks.counter_add("a", 1, op_id="x")["value"] == 1


@pytest.mark.cases(oldest="all")
def test_each_step_of_an_eager_chain_with_a_task_id_counts_once() -> None:
    steps = chain(*(tasks.counter_add.si("a") for _ in range(3)))
    for _ in range(2):
        assert steps.apply(task_id="chain").get()["value"] == 3

    add = tasks.counter_add.si
    chain(add("b"), group(add("b"), add("b")), add("b"), add("b")).apply(task_id="nested")
    assert counter("b").get() == 5
