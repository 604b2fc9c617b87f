"""`@locked` holds the lock while the body runs, however the function is wrapped."""

import asyncio
import functools
from contextlib import asynccontextmanager, contextmanager

import pytest
from celery import shared_task
from django.http import FileResponse, StreamingHttpResponse

from coordination import locked, participant
from coordination.exceptions import InvalidArgument, InvalidName, LockTimeout
from coordination.kernel.callables import require_eager_result
from coordination.transactions.participants import registry
from tests.support.waiting import BEFORE_EXPIRY_S, until


@pytest.fixture
def using(redis_locks):
    """The decorator is the same on every store."""
    return redis_locks


@pytest.fixture
def decorate(name, using):
    return locked(name, using=using)


@pytest.fixture
def held(made):
    return lambda: bool(made().info().holders)


@pytest.fixture
def aheld(held):
    async def aheld():
        return await asyncio.to_thread(held)

    return aheld


def logged(function):
    @functools.wraps(function)
    def wrapper(*args, **kwargs):
        return function(*args, **kwargs)

    return wrapper


def bare(function):
    return function


def hidden(function):
    def wrapper(*args):
        return function(*args)

    return wrapper


def callable_object(function):
    class Job:
        async def __call__(self):
            return await function()

    return Job()


@pytest.mark.parametrize("wrap", [bare, logged, hidden, functools.partial])
def test_context_manager_holds_the_lock_until_its_block_ends(decorate, held, wrap):
    seen = []

    @contextmanager
    def session():
        try:
            yield held()
        except KeyError:
            seen.append(held())

    with decorate(wrap(session))() as on_entry:
        seen += [on_entry, held()]
        raise KeyError

    assert seen == [True, True, True]
    assert not held()


def test_context_manager_is_still_a_reusable_decorator(decorate, held):
    @decorate
    @contextmanager
    def session():
        yield

    work = session()(held)

    assert (held(), work(), work(), held()) == (False, True, True, False)


@pytest.mark.parametrize("wrap", [bare, logged])
async def test_async_context_manager_holds_the_lock_until_its_block_ends(decorate, aheld, wrap):
    @asynccontextmanager
    async def session():
        yield await aheld()

    async with decorate(wrap(session))() as on_entry:
        assert (on_entry, await aheld()) == (True, True)
    assert not await aheld()


@pytest.mark.parametrize("wrap", [logged, hidden, functools.partial, callable_object])
def test_wrapped_coroutine_runs_under_the_lock(decorate, held, aheld, wrap):
    assert asyncio.run(decorate(wrap(aheld))())
    assert not held()


@pytest.mark.parametrize("wrap", [logged, callable_object])
async def test_wrapped_coroutine_can_be_awaited_in_an_event_loop(decorate, aheld, wrap):
    work = decorate(wrap(aheld))

    assert await asyncio.gather(work(), work()) == [True, True]
    assert not await aheld()


def test_decorator_that_finishes_the_work_still_returns_its_value(decorate, held, aheld):
    def rows():
        yield held()

    assert decorate(functools.wraps(rows)(lambda: list(rows())))() == [True]
    assert decorate(functools.wraps(aheld)(lambda: asyncio.run(aheld())))() is True


@pytest.mark.parametrize("wrap", [logged, hidden, lambda rows: lambda: map(bool, rows())])
def test_returned_iterator_holds_the_lock_until_it_is_exhausted(decorate, held, wrap):
    def rows():
        yield held()
        yield held()

    assert list(decorate(wrap(rows))()) == [True, True]
    assert not held()


@pytest.mark.parametrize("wrap", [enumerate, lambda rows: enumerate(zip("a", rows, strict=True))])
def test_zip_and_enumerate_hold_the_lock_only_over_a_lazy_iterator(decorate, held, wrap):
    finished = decorate(lambda: wrap([1]))()
    assert not held()
    lazy = decorate(lambda: wrap(row for row in [1]))()
    assert held()
    assert list(lazy) == list(finished)


def test_generator_that_is_dropped_or_closed_releases_the_lock(decorate, held):
    rows = decorate(lambda: (row for row in range(3)))

    rows()
    assert not held()
    started = rows()
    next(started)
    assert held()
    started.close()
    assert not held()


async def test_wrapped_async_generator_holds_the_lock_and_receives_errors(decorate, aheld):
    @decorate
    @logged
    async def rows():
        try:
            yield await aheld()
        except KeyError:
            yield "caught"

    stream = rows()

    assert [await anext(stream), await stream.athrow(KeyError())] == [True, "caught"]
    assert [row async for row in stream] == []
    assert not await aheld()


def test_streaming_response_holds_the_lock_until_it_is_sent_or_closed(decorate, held, db):
    view = decorate(lambda: StreamingHttpResponse(str(held()) for _ in range(2)))

    assert list(view()) == [b"True", b"True"]
    assert not held()
    unsent = view()
    assert held()
    unsent.close()
    assert not held()


async def test_async_streaming_response_holds_the_lock(decorate, held, aheld):
    async def chunks():
        yield str(await aheld())

    @decorate
    async def view():
        return StreamingHttpResponse(chunks())

    @decorate
    async def view_of_sync_chunks():
        return StreamingHttpResponse(str(held()) for _ in range(1))

    assert [chunk async for chunk in await view()] == [b"True"]
    assert list(await view_of_sync_chunks()) == [b"True"]
    await asyncio.to_thread(
        until, lambda: not held(), "the lock is released", within_s=BEFORE_EXPIRY_S
    )


def test_file_response_does_not_hold_the_lock_during_the_download(decorate, held, tmp_path):
    (tmp_path / "report").write_text("done")
    with (tmp_path / "report").open("rb") as file:
        response = decorate(lambda: FileResponse(file))()

        assert (held(), response.file_to_stream) == (False, file)


def test_locked_works_above_classmethod_and_staticmethod(decorate, held):
    class Job:
        @decorate
        @classmethod
        def of_class(cls):
            return cls, held()

        @decorate
        @staticmethod
        def static():
            return held()

    assert (Job.of_class(), Job().of_class(), Job().static()) == ((Job, True), (Job, True), True)


def test_busy_lock_never_runs_a_deferred_body(name, using, made):
    @contextmanager
    def session():
        pytest.fail("ran")
        yield

    @logged
    async def rows():
        pytest.fail("ran")
        yield

    async def skipped_rows():
        return [row async for row in locked(name, using=using, on_busy="skip")(rows)()]

    with made():
        with pytest.raises(LockTimeout), locked(name, using=using, on_busy="raise")(session)():
            pass
        assert asyncio.run(skipped_rows()) == []
    with pytest.raises(InvalidArgument, match="cannot be skipped"):
        locked(name, on_busy="skip")(session)


def test_function_that_is_registered_without_the_lock_is_rejected(decorate, name, monkeypatch):
    monkeypatch.setattr(registry, "_registry", {})

    with pytest.raises(InvalidArgument, match="above @participant"):
        decorate(participant("test.locked")(lambda ctx: None))
    with pytest.raises(InvalidArgument, match="Celery task"):
        decorate(logged(shared_task(name=name)(bare)))
    with pytest.raises(InvalidArgument, match="not a property"):
        decorate(property(bare))


def test_value_that_cannot_be_formatted_is_rejected(using):
    with pytest.raises(InvalidName, match="cannot be formatted"):
        locked("order:{function}", using=using)(bare)(10**5000)


def test_participant_or_handler_that_is_a_context_manager_does_not_count_as_done():
    @contextmanager
    def handler():
        yield

    with pytest.raises(InvalidArgument, match="never entered"):
        require_eager_result(handler(), what="handler")
