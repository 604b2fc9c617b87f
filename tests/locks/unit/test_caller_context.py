"""Callers that can wait for each other never share an id, which would look like a deadlock."""

import asyncio

from coordination.locks.client import caller_context
from coordination.runtime import process_identity
from coordination.workers.celery import hooks as celery_integration
from tests.support.locks.continuation_tasks import patient


async def current():
    return caller_context.current()


async def test_tasks_of_one_name_and_threads_differ_within_a_celery_task():
    celery_integration._on_task_start("task-id", patient)
    try:
        ids = [await asyncio.create_task(current(), name="fetch") for _ in range(3)]
        ids += [await asyncio.to_thread(caller_context.current), caller_context.current()]
        assert ids[-1] == caller_context.current()
    finally:
        celery_integration._on_task_end()

    assert len(set(ids)) == 5
    assert all("task-id" in each and caller_context.is_local(each) for each in ids)


def test_process_with_the_same_host_name_and_pid_differs(monkeypatch):
    monkeypatch.setattr(caller_context, "_process", caller_context._process)  # restored later
    other = caller_context.current()
    caller_context._reset_after_fork()

    assert process_identity.identity() in other
    assert caller_context.current() != other
    assert not caller_context.is_local(other)
