"""The contexts of Django's tasks, consumers and Celery tasks, which real workers run."""

import secrets
from functools import partial

from celery import Task, shared_task, uuid

from coordination import once, queue
from coordination.django_tasks.framework import task, task_backends
from coordination.django_tasks.worker import run_worker
from coordination.locks import tasks as lock_tasks
from coordination.locks.continuations.tables import Continuation
from coordination.queues.client.consumer_options import ConsumerOptions
from tests.support.contexts.programs import (
    CALLER,
    TRANSACTION,
    acall,
    call,
    dump,
    load,
    note_failure,
)
from tests.support.django_tasks.task_queues import finished
from tests.support.waiting import until

DUPLICATE = "duplicate ended"


def plain(data):
    call(load(data))


async def aplain(data):
    await acall(load(data))


def in_transaction(data):
    load(data).inside()


async def ain_transaction(data):
    await load(data).ainside()


FUNCTIONS = {
    (False, False): plain,
    (False, True): aplain,
    (True, False): in_transaction,
    (True, True): ain_transaction,
}
"""The function of a job, by whether it is atomic and whether it is async."""


@task
def plain_task(data):
    plain(data)


@task
async def aplain_task(data):
    await aplain(data)


@task
def atomic_task(data):
    in_transaction(data)


@task
async def aatomic_task(data):
    await ain_transaction(data)


TASKS = dict(zip(FUNCTIONS, [plain_task, aplain_task, atomic_task, aatomic_task], strict=True))


@shared_task(name="test.contexts.program", ignore_result=True)
def celery_program(data):
    plain(data)


class NotedTask(Task):
    """Notes how a program's first run has ended, and that a duplicate has."""

    def after_return(self, status, retval, task_id, args, kwargs, einfo):
        program = load(args[0])
        if program.notes(CALLER):
            program.note(DUPLICATE)
        elif status == "SUCCESS":
            _note_ending(program)
        else:
            _note_ending(program, type(retval), str(retval))


@shared_task(name="test.contexts.once", base=NotedTask, ignore_result=True)
@once
def once_program(data):
    in_transaction(data)


def start_task_worker(site, *, is_atomic, pool, **_):
    """Return the name of the worker's queue."""
    options = ConsumerOptions().changed({"concurrency": 1, "atomic": is_atomic, "pool": pool})

    def serve(name):
        run_worker(task_backends["default"], {name: options})

    return site.workers.forked(("tasks", is_atomic, pool), serve)


def django_task(program, site, *, is_atomic, is_async, pool):
    name = start_task_worker(site, is_atomic=is_atomic, pool=pool)
    result = finished(TASKS[is_atomic, is_async].using(queue_name=name).enqueue(dump(program)))
    if is_atomic and result.errors:
        _note_ending(program, result.errors[0].exception_class, result.errors[0].traceback)
    elif is_atomic:
        _note_ending(program)


def start_consumer(site, *, is_atomic, is_async, pool):
    """Return the consumer's queue."""
    function = FUNCTIONS[is_atomic, is_async]

    def handle(message):
        function(message.body)

    async def ahandle(message):
        await function(message.body)

    def serve(name):
        _queue(name).run(
            ahandle if is_async else handle, concurrency=1, atomic=is_atomic, pool=pool
        )

    return _queue(site.workers.forked(("consumer", is_atomic, is_async, pool), serve))


def consumer(program, site, *, is_atomic, is_async, pool):
    messages = start_consumer(site, is_atomic=is_atomic, is_async=is_async, pool=pool)
    messages.publish(dump(program))
    until(lambda: not messages.stats().held)
    dead_letters = queue(f"{messages.name}.dlq", using="redis")
    errors = [letter.error for letter in dead_letters.peek()]
    dead_letters.ack(dead_letters.reserve(wait=0))
    if is_atomic and errors:
        _note_ending(program, _exception_named(errors[0].partition(":")[0]), errors[0])
    elif is_atomic:
        _note_ending(program)


def _queue(name):
    return queue(name, using="redis", max_attempts=1)


def _note_ending(program, kind=None, text=""):
    for what in (TRANSACTION, CALLER):
        note_failure(program, what, kind, text)


def _exception_named(name):
    """Find the class of a dead letter's error, of which only the name is stored."""
    classes = [Exception]
    for kind in classes:
        if kind.__name__ == name:
            return kind
        classes += kind.__subclasses__()
    return Exception


def start_celery(site):
    site.workers.celery()


def celery_task(program, site):
    celery_program.apply_async([dump(program)], queue="celery")
    program.wait_for(CALLER)


def once_task(program, site):
    """Run the program under `@once`. If it commits, send a duplicate, which must not run it."""
    send = partial(once_program.apply_async, [dump(program)], task_id=uuid(), queue="celery")
    send()
    program.wait_for(CALLER)
    if program.notes(CALLER) == [None]:
        send()
        program.wait_for(DUPLICATE)


def run_locked(program, site):
    signature = celery_program.s(dump(program))
    options = {"op_id": secrets.token_hex(6), **site.lease_options}
    reply = lock_tasks.run_locked(site.resource, signature, **options)
    assert reply["ok"], reply
    rows = Continuation.objects.filter(id=reply["continuation"])
    # No sweeper runs, so a continuation that waits for its lock would never start.
    row = until(rows.exclude(state__in=["granted", "running"]).first, "the continuation ends")
    assert row.state in ("done", "failed"), f"the continuation is {row.state}: {row.error}"
