"""Fenced and versioned writes whose connection is reset, or whose caller is cancelled."""

import asyncio
import threading

import pytest
from asgiref.sync import async_to_sync
from django.db import OperationalError, connection, connections, transaction
from django.db.models.signals import pre_save

from coordination.connections.django_db import polling
from coordination.exceptions import CoordinationError, StoreUnavailable
from tests.support.guarded.models import Account, Document
from tests.support.waiting import apass_time

WRITES = {
    "fenced save": lambda: Account().save(token=1),
    "fenced update": lambda: Account.objects.fenced(1).update(balance=1),
    "versioned save": lambda: Document().save(),
    "versioned get_or_create": lambda: Document.objects.get_or_create(title="a"),
    "versioned update_or_create": lambda: Document.objects.update_or_create(title="a"),
}
ASYNC_WRITES = {
    "fenced asave": (Account, lambda: Account().asave(token=1)),
    "fenced acreate": (Account, lambda: Account.objects.fenced(1).acreate()),
    "versioned asave": (Document, lambda: Document().asave()),
    "versioned acreate": (Document, lambda: Document.objects.acreate(title="a")),
}


def reset(execute, sql, params, many, context):
    return execute("SELECT pg_terminate_backend(pg_backend_pid())", None, False, context)


@pytest.mark.parametrize("write", WRITES.values(), ids=WRITES)
@pytest.mark.usefixtures("on_postgresql")
def test_a_reset_raises_a_truthful_error_that_is_also_djangos(write):
    with pytest.raises(CoordinationError) as alone, connection.execute_wrapper(reset):
        write()
    with pytest.raises(StoreUnavailable) as rolled_back:
        with transaction.atomic(), connection.execute_wrapper(reset):
            write()

    assert isinstance(alone.value, OperationalError)
    assert isinstance(rolled_back.value, OperationalError)


@pytest.mark.usefixtures("on_postgresql")
def test_a_write_that_may_have_committed_is_never_reported_as_not_applied():
    def commit_and_reset(execute, *arguments):
        execute(*arguments)
        reset(execute, *arguments)

    with pytest.raises(CoordinationError) as lost, connection.execute_wrapper(commit_and_reset):
        Account().save(token=1)

    assert (lost.value.applied, Account.objects.count()) == (None, 1)


@pytest.mark.parametrize(("model", "write"), ASYNC_WRITES.values(), ids=ASYNC_WRITES)
@pytest.mark.usefixtures("on_postgresql")
def test_a_cancelled_write_ends_before_its_caller_goes_on(model, write):
    started, may_go_on = threading.Event(), threading.Event()

    def pause(**_):
        started.set()
        may_go_on.wait()

    async def cancel():
        task = asyncio.create_task(write())
        await asyncio.to_thread(started.wait)
        task.cancel()
        await apass_time(0.05)
        was_done = task.done()
        may_go_on.set()
        await asyncio.wait([task])
        return was_done, task.cancelled()

    pre_save.connect(pause, sender=model)
    try:
        assert async_to_sync(cancel)() == (False, True)
    finally:
        pre_save.disconnect(pause, sender=model)
    assert model.objects.count() == 1


def test_a_signal_right_after_begin_leaves_no_transaction_open(using):
    rows, interrupted = Account.objects.using(using).fenced(1), connections[using]
    rows.create()
    set_autocommit = interrupted.set_autocommit

    def begin_and_raise(*args, **kwargs):
        del interrupted.set_autocommit
        set_autocommit(*args, **kwargs)
        raise TimeoutError

    interrupted.set_autocommit = begin_and_raise
    with pytest.raises(TimeoutError):
        rows.update(balance=1)

    assert connections[using].get_autocommit()
    assert rows.update(balance=2) == 1


@pytest.mark.usefixtures("on_postgresql")
def test_a_signal_during_the_commit_reaches_the_caller(monkeypatch):
    rows, poll_until, commits = Account.objects.fenced(1), polling.poll_until, []
    rows.create()

    def interrupt_once(*args):
        if not commits and not connection.in_atomic_block and not connection.autocommit:
            commits.append(args)
            raise TimeoutError
        return poll_until(*args)

    monkeypatch.setattr(polling, "poll_until", interrupt_once)
    with pytest.raises(TimeoutError):
        rows.update(balance=1)

    assert rows.update(balance=2) == 1
