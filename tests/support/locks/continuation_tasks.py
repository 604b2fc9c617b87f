"""Celery tasks for continuation tests. Each logs its progress to a Redis list."""

import os
from typing import Any

import psycopg
from celery import shared_task
from django.db import connections
from redis import Redis

from coordination import locked
from coordination.testing.child_processes import die
from tests.support.waiting import pass_time, until

TOLD = "test:told"
GO = "test:go"


def redis() -> Redis[str]:
    return Redis.from_url(os.environ["REDIS_URL"], decode_responses=True)


def logged() -> list[list[str]]:
    """Return the logged starts and ends with their tokens, in order."""
    with redis() as client:
        return [line.split() for line in client.lrange(TOLD, 0, -1)]


def log(*words: object) -> None:
    with redis() as client:
        client.rpush(TOLD, " ".join(map(str, words)))


@shared_task(name="test.body", bind=True, ignore_result=True)
def body(self: Any, who: str, seconds: float = 0) -> None:
    log("begin", who, self.request.headers["concord_token"])
    # Short steps, between which an exception from another thread can interrupt the task.
    for _ in range(round(seconds / 0.02)):
        pass_time(0.02)
    log("end", who, self.request.headers["concord_token"])


@shared_task(name="test.until_told", ignore_result=True)
def until_told() -> None:
    with redis() as client:
        client.blpop([GO], 60)


@shared_task(name="test.failing", ignore_result=True)
def failing() -> None:
    log("begin", "failing", 0)
    raise ValueError("as planned")


@shared_task(name="test.cut_off", ignore_result=True)
def cut_off() -> None:
    """Have the database terminate the worker's connection during the task."""
    settings, worker = connections["default"].settings_dict, connections["default"].connection
    assert worker is not None
    with psycopg.connect(worker.info.dsn, password=settings["PASSWORD"]) as other:
        other.execute("SELECT pg_terminate_backend(%s)", [worker.info.backend_pid])


@shared_task(name="test.late", ignore_result=True)
def late(who: str) -> None:
    log("late", who)


@shared_task(name="test.patient", ignore_result=True)
@locked("{name}", on_busy="retry")
def patient(name: str) -> None:
    log("had", name, 0)


@shared_task(name="test.crashing", ignore_result=True, acks_late=True, reject_on_worker_lost=True)
@locked("{name}", on_busy="skip", ttl=4)
def crashing(name: str) -> None:
    if not logged():
        log("crashed")
        die()
    log("done")


@locked("{name}", on_busy="skip", ttl=3)
def hold_until_go(name: str) -> str:
    log("began")
    with redis() as client:
        until(lambda: client.exists(GO))
    return "ran"


@shared_task(name="test.lasting", ignore_result=True)
def lasting(name: str) -> None:
    log("returned", hold_until_go(name))


@shared_task(name="test.retrying", bind=True, ignore_result=True)
def retrying(self: Any) -> None:
    raise self.retry()


@shared_task(name="test.coroutine", ignore_result=True)
async def coroutine() -> None:
    log("ran")
