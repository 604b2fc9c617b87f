"""Names and options as people type them, on every store."""

import secrets
from contextlib import ExitStack
from pathlib import Path
from uuid import uuid4

import pytest

from coordination import barrier, lock, locked, multilock, semaphore
from coordination.exceptions import InvalidArgument
from coordination.locks import tasks
from tests.support.unusual_arguments import unusual_names
from tests.support.waiting import until


def test_unusual_names_are_separate_locks(using):
    names = unusual_names()
    with ExitStack() as stack:
        for name in names:
            stack.enter_context(lock(name, using=using, wait=0, owner=f"owner of {name}"))

        for name in names:
            info = lock(name, using=using).info()
            assert (info.name, info.owner) == (name, f"owner of {name}")


def test_lock_with_an_unusual_name_is_handed_to_its_waiter(using, threads):
    name = unusual_names()[-1]
    with lock(name, using=using) as first:
        waiting = threads.submit(lock(name, using=using, wait="20", ttl=" 30.5").acquire)
        until(lambda: lock(name, using=using).info().waiters)
    second = waiting.result()

    assert second.token > first.token
    second.release()


def test_int_uuid_and_path_are_the_same_lock_as_their_text(using):
    for name in (secrets.randbits(62), uuid4(), Path(f"/my files/{uuid4()}")):
        with lock(name, using=using) as grant:
            assert grant.name == str(name)
            assert lock(str(name), using=using).acquire(wait="0") is None
            assert locked(name, on_busy="SKIP", using=using)(lambda: "ran")() is None


def test_task_keeps_the_name_and_the_op_id_apart(using, name):
    calls = [(f"{name} a", "b"), (name, "a b"), (uuid4(), 17)]
    grants = [tasks.acquire(each, op_id=op_id, using=using)["grant"] for each, op_id in calls]

    assert len(set(grants)) == 3
    assert tasks.acquire(str(calls[2][0]), op_id="17", using=using)["grant"] == grants[2]
    for (each, _), grant in zip(calls, grants, strict=True):
        assert tasks.release(each, grant=grant, using=using)["ok"]


def test_permits_and_parties_may_be_positional(using):
    name = uuid4()
    with semaphore(name, 2, using=using), semaphore(name, 2, using=using, wait=0):
        assert semaphore(name, 2, using=using).acquire(wait=0) is None
        assert lock.request_revoke(name, kind="Semaphore", using=using) == 2
    assert barrier(name, 1, using=using).wait("10") == 0


def test_multilock_rejects_a_name_given_as_int_and_as_text():
    with pytest.raises(InvalidArgument, match="'7' more than once"):
        multilock(7, "7")


def test_using_a_lock_as_a_decorator_names_the_fix():
    with pytest.raises(InvalidArgument, match=r"@locked\('a'\)"):
        lock("a")(print)
    with pytest.raises(InvalidArgument, match=r"with semaphore\("):
        semaphore("a", 2)(print)
