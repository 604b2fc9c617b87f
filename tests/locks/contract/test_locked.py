"""Functions that run while they hold a lock."""

from collections.abc import Callable
from types import SimpleNamespace
from typing import assert_type

import pytest
from celery import shared_task

from coordination import locked
from coordination.exceptions import InvalidArgument, LockTimeout
from coordination.locks.api import Lock
from coordination.locks.client.grant import Grant


def test_lock_name_is_formatted_from_the_arguments(
    made: Callable[..., Lock], name: str, using: str
) -> None:
    @locked("{prefix}", using=using)
    def work(prefix: str, factor: int = 2) -> int:
        assert made().acquire(wait=0) is None
        return factor * 21

    assert assert_type(work(name), int) == 42
    assert work(prefix=name, factor=1) == 21
    assert made().info().holders == ()


def test_name_can_use_attributes_and_defaults(name: str, using: str) -> None:
    @locked("{order.pk}:{part}", using=using, pass_as="grant")
    def work(order: SimpleNamespace, part: str = "all", grant: Grant | None = None) -> str:
        assert grant is not None
        return grant.name

    assert work(SimpleNamespace(pk=name)) == f"{name}:all"


@pytest.mark.parametrize("on_busy", ["raise", "wait", "retry"])
def test_a_busy_lock_raises(made: Callable[..., Lock], name: str, using: str, on_busy: str) -> None:
    @locked(name, using=using, on_busy=on_busy, wait=0.05)
    def work() -> None:
        pytest.fail("ran")

    with made(), pytest.raises(LockTimeout):
        work()


def test_a_busy_lock_may_be_skipped(made: Callable[..., Lock], name: str, using: str) -> None:
    @locked(name, using=using, on_busy="skip")
    def work() -> str:
        return "ran"

    with made():
        assert assert_type(work(), str | None) is None
    assert work() == "ran"


def test_lock_timeout_from_the_body_is_not_skipped(name: str, using: str) -> None:
    @locked(name, using=using, on_busy="skip")
    def work() -> None:
        raise LockTimeout("of something else")

    with pytest.raises(LockTimeout, match="something else"):
        work()


async def test_coroutine_functions_are_locked(
    made: Callable[..., Lock], name: str, using: str
) -> None:
    @locked(name, using=using, on_busy="skip")
    async def work() -> str:
        return "ran"

    async with made():
        assert assert_type(await work(), str | None) is None
    assert await work() == "ran"


def test_invalid_usage_is_rejected_at_decoration(using: str) -> None:
    def work(order_id: int) -> None:
        pytest.fail("ran")

    with pytest.raises(InvalidArgument, match='as in @locked\\("order'):
        locked(work)  # type: ignore[arg-type]
    with pytest.raises(InvalidArgument, match="no argument 'order'"):
        locked("order:{order}")(work)
    with pytest.raises(InvalidArgument, match="pass_as='grant'"):
        locked("order", pass_as="grant")(work)
    with pytest.raises(InvalidArgument, match="on_busy must be one of"):
        locked("order", on_busy="explode")
    with pytest.raises(InvalidArgument, match="is a generator"):

        @locked("order")
        def numbers() -> object:
            yield 1

    with pytest.raises(InvalidArgument, match="Celery task"):
        locked("order")(shared_task(name=f"test.above.{using}")(work))
    with pytest.raises(InvalidArgument, match="no timeout="):
        locked("order", timeout=3)
    with pytest.raises(TypeError, match="needs the argument 'order_id'"):
        locked("order:{order_id}", using=using)(work)()  # type: ignore[call-arg]
