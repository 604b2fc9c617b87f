"""Handlers of `Queue.run` that fork or use the project's database."""

import asyncio
import multiprocessing
import os
import secrets

import pytest
from django.contrib.auth.models import Group
from django.db import connection, transaction

from coordination import queue
from coordination.connections.django_db import lifecycle
from coordination.exceptions import InvalidArgument
from coordination.queues.api import Delivery, Queue
from tests.support.databases import ALIASES
from tests.support.queues.consumer_thread import running
from tests.support.queues.consumption import DEADLINE_S, one
from tests.support.waiting import until


@pytest.fixture
def q() -> Queue:
    return queue(f"test:{secrets.token_hex(4)}", max_attempts=1)


def group_names() -> list[str]:
    """Return the groups that handlers created. Concord's own exist until the first flush."""
    return sorted(each.name for each in Group.objects.exclude(name__startswith="concord_"))


def test_run_in_event_loop_is_rejected(q: Queue) -> None:
    async def begin() -> None:
        q.run(print)

    with pytest.raises(InvalidArgument, match="use a thread"):
        asyncio.run(begin())


def test_child_forked_by_handler_exits_normally(q: Queue) -> None:
    codes: list[int | None] = []

    def handler(_: Delivery) -> None:
        child = multiprocessing.get_context("fork").Process(target=int)
        child.start()
        child.join(DEADLINE_S)
        codes.append(child.exitcode)

    q.publish("x")
    with running(q, handler):
        until(lambda: q.stats().held == 0)
    assert codes == [0]


@pytest.mark.parametrize("fails", [False, True])
def test_child_returning_from_handler_settles_nothing(q: Queue, fails: bool) -> None:
    codes: list[int] = []

    def handler(_: Delivery) -> None:
        child = os.fork()
        if child == 0:
            if fails:
                raise ValueError
            return
        until(lambda: os.waitid(os.P_PID, child, os.WEXITED | os.WNOHANG | os.WNOWAIT) is not None)
        codes.append(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))

    q.publish("x")
    with running(q, handler):
        until(lambda: q.stats().held == 0)
    assert codes == [int(fails)]
    assert q.stats().dead == 0


@pytest.mark.django_db(transaction=True, databases=ALIASES)
def test_handler_leaving_atomic_open_fails_only_its_own_message(
    q: Queue,
) -> None:

    def handler(message: Delivery) -> None:
        if message.body == "forgetful":
            transaction.atomic().__enter__()
        Group.objects.create(name=message.body)

    q.publish_many(["forgetful", "next"])
    with running(q, handler, concurrency=1):
        until(lambda: q.stats().held == 0)
    assert group_names() == ["next"]
    assert "atomic()" in one(queue(f"{q.name}.dlq")).error


@pytest.mark.django_db(transaction=True, databases=ALIASES)
def test_handler_leaving_copy_open_fails_only_its_own_message(q: Queue) -> None:
    kept = []  # keep a reference, or garbage collection would end the COPY

    def handler(message: Delivery) -> None:
        Group.objects.create(name=message.body)
        if message.body == "forgetful":
            kept.append(connection.cursor().copy("COPY auth_group TO STDOUT"))
            kept[0].__enter__()

    q.publish_many(["forgetful", "next"])
    with running(q, handler, concurrency=1):
        until(lambda: q.stats().held == 0)
    assert group_names() == ["forgetful", "next"]
    assert "copy()" in one(queue(f"{q.name}.dlq")).error


@pytest.mark.parametrize("commits", [False, True])
@pytest.mark.django_db(transaction=True, databases=ALIASES)
def test_handler_disabling_autocommit_without_commit_fails(q: Queue, commits: bool) -> None:
    def handler(message: Delivery) -> None:
        if message.body == "by hand":
            transaction.set_autocommit(False)
        Group.objects.create(name=message.body)
        if commits and message.body == "by hand":
            transaction.commit()
            assert Group.objects.exists()  # a read-only transaction loses nothing

    q.publish_many(["by hand", "next"])
    with running(q, handler, concurrency=1):
        until(lambda: q.stats().held == 0)
    written = ["by hand", "next"] if commits else ["next"]
    assert group_names() == written
    errors = [each.error for each in queue(f"{q.name}.dlq").reserve()]
    assert len(errors) == (not commits)
    assert all("autocommit" in each for each in errors)


@pytest.mark.django_db(transaction=True, databases=ALIASES)
def test_obsolete_connection_is_closed_between_the_messages_of_a_batch(q: Queue) -> None:
    q.redeclare(max_attempts=2)  # last attempts are not batched
    was_closed: list[bool] = []

    def handler(message: Delivery) -> None:
        was_closed.append(connection.connection is None)
        if message.body % 10 == 0:
            Group.objects.exists()
            connection.close_at = 0

    q.publish_many(range(40))
    with running(q, handler, concurrency=1):
        until(lambda: q.stats().held == 0)
    assert was_closed == [True] * 40


@pytest.mark.django_db(transaction=True, databases=ALIASES)
def test_connection_is_kept_at_the_default_age_and_replaced_once_the_server_ends_it(
    q: Queue, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(connection.settings_dict, "CONN_MAX_AGE", 0)
    monkeypatch.setitem(connection.settings_dict, "CONN_HEALTH_CHECKS", False)
    monkeypatch.setattr(lifecycle, "KEEP_S", 600)
    sessions: list[int] = []

    def handler(_: Delivery) -> None:
        with connection.cursor() as cursor:
            sessions.append(cursor.execute("SELECT pg_backend_pid()").fetchone()[0])

    q.publish_many(range(2))
    with running(q, handler, concurrency=1), connection.cursor() as cursor:
        until(lambda: len(sessions) == 2 and q.stats().held == 0)
        cursor.execute("SELECT pg_terminate_backend(%s, 20000)", sessions[:1])
        q.publish("later")
        until(lambda: len(sessions) == 3 or q.stats().dead)
    assert (len(sessions), len(set(sessions[:2])), len(set(sessions))) == (3, 1, 2)
