"""Celery tasks that wait for a lock while their arguments are encrypted."""

import traceback

import pytest
from celery import signature

from coordination import DecryptionFailed, InvalidArgument, lock
from coordination.locks import task_handlers
from coordination.locks.continuations import dispatch, enqueue, repository, runner
from coordination.locks.continuations.tables import Continuation
from coordination.locks.continuations.types import ContinuationState
from tests.support.databases import WITH_LEDGERS
from tests.support.locks import continuation_tasks
from tests.support.security.secret_participants import failing
from tests.support.transactions import broker

pytestmark = WITH_LEDGERS

SECRET = "hunter2"


@pytest.fixture(autouse=True)
def _encrypting(empty_stores, use_keys, settings):
    settings.COORDINATION = settings.COORDINATION | {"CONTINUATIONS": ["test.*"]}
    use_keys("old")
    with continuation_tasks.redis() as client:
        client.delete(continuation_tasks.TOLD)


def run_locked(secret=SECRET):
    task = signature("test.late", [secret])
    task_handlers.run_locked("secret", task, op_id="1", on_timeout=task, wait=60)
    return Continuation.objects.get()


@pytest.mark.parametrize("keys", [(), ("old",)], ids=["clear row", "old key"])
def test_op_id_and_task_work_after_a_rotation(use_keys, keys):
    use_keys(*keys)
    row = run_locked()
    use_keys("new", "old")

    assert (SECRET in repr(vars(run_locked()))) == (not keys)
    with pytest.raises(InvalidArgument, match="different signature") as raised:
        run_locked("other")
    assert SECRET not in str(raised.value)
    assert runner.run(row.id, row.attempt) == "done"
    assert continuation_tasks.logged() == [["late", SECRET]]


def test_task_without_its_key_releases_the_lock_and_is_kept(use_keys):
    run_locked()
    use_keys("new")
    for _ in range(repository.ATTEMPTS_MAX + 1):
        row = Continuation.objects.get()
        assert runner.run(row.id, row.attempt) == "later"
        row.refresh_from_db()
        assert (row.state, lock("secret").info().holders) == ("waiting", ())
        assert "DecryptionFailed" in row.error
        enqueue._request_lock(row)

    use_keys("old")
    assert runner.run(row.id, row.attempt) == "done"
    assert continuation_tasks.logged() == [["late", SECRET]]


def test_error_of_the_task_is_stored_and_raised_without_its_message():
    task_handlers.run_locked("secret", failing.s(SECRET), op_id="1")
    row = Continuation.objects.get()
    with pytest.raises(RuntimeError, match="ValueError") as raised:
        runner.run(row.id, row.attempt)
    row.refresh_from_db()

    assert (row.state, row.error.split()[0]) == ("failed", "ValueError")
    assert SECRET not in row.error + "".join(traceback.format_exception(raised.value))


def test_timeout_task_waits_for_its_key(use_keys):
    with lock("secret"):
        row = run_locked()
        use_keys("new")
        repository.transition(row, ContinuationState.TIMED_OUT)
        with pytest.raises(DecryptionFailed):
            dispatch.send(row)
    assert not Continuation.objects.get().told

    use_keys("old")
    dispatch.send(row)
    assert [message.args for message in broker.messages("celery")] == [[SECRET]]
