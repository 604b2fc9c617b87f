"""Async functions, generators and invalid participants are rejected where sync code is needed."""

from collections.abc import AsyncIterator, Callable, Iterator
from functools import partial
from typing import TYPE_CHECKING, Any

import pytest

from coordination import TCC, election, locked, optimistic, participant, queue
from coordination.caches.client.serialization import load_codec_class
from coordination.exceptions import InvalidArgument
from coordination.transactions.participants import registry

pytestmark = pytest.mark.cases(oldest="all")

if TYPE_CHECKING:
    from coordination.transactions.participants.context import Context


async def send(message: Any) -> None:
    raise AssertionError(message)


def generator(message: Any) -> Iterator[None]:
    raise AssertionError(message)
    yield


async def async_generator(message: Any) -> AsyncIterator[None]:
    raise AssertionError(message)
    yield


def make_tcc(step: Callable[..., Any]) -> None:
    steps = {"reserve": print, "confirm": staticmethod(step), "cancel": print}
    type("Late", (TCC,), {"name": "test.callables.tcc", "external": False, **steps})


@pytest.mark.parametrize("function", [send, partial(send), generator, async_generator])
def test_async_function_or_generator_is_rejected(
    function: Callable[..., Any],
) -> None:
    for entry_point in (
        election("test:callables", using="redis").run,
        lambda fn: optimistic.run(fn, "test:callables", using="redis"),
        participant("test.callables"),
        make_tcc,
    ):
        with pytest.raises(InvalidArgument, match=r"async function|generator"):
            entry_point(function)


@pytest.mark.parametrize("function", [generator, partial(generator), async_generator])
def test_generator_is_rejected_as_a_queue_handler(function: Callable[..., Any]) -> None:
    with pytest.raises(InvalidArgument, match="generator"):
        queue("test:callables", using="redis").run(function)


class Steps:
    """The steps that several test participants share."""

    external = False

    def reserve(self, ctx: object, sku: str, qty: int) -> None: ...
    def confirm(self, ctx: object, sku: str, qty: int) -> None: ...
    def cancel(self, ctx: object, sku: str) -> None: ...


def test_arguments_are_checked_against_every_step(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(registry, "_registry", {})
    type("Stock", (Steps, TCC), {"name": "stock"})

    with pytest.raises(InvalidArgument, match=r"'stock': .*Steps\.cancel: .*'qty'"):
        registry.lookup("stock").check_arguments({"sku": "A", "qty": 1})


def test_duplicate_name_is_rejected_if_a_step_or_database_differs(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(registry, "_registry", {})
    for _ in range(2):  # as when a module is imported twice
        type("Stock", (Steps, TCC), {"name": "stock"})

    for other in ({"using": "shop"}, {"cancel": lambda self, ctx: None}):
        with pytest.raises(InvalidArgument, match="'stock' is registered twice"):
            type("Other", (Steps, TCC), {"name": "stock", **other})


def test_annotations_may_name_what_only_type_checkers_import(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(registry, "_registry", {})

    @participant("stock")
    @locked("stock:{sku}")
    def reserve(ctx: Context, sku: str) -> None: ...

    registry.lookup("stock").check_arguments({"sku": "A"})
    with pytest.raises(InvalidArgument, match="missing a required argument: 'sku'"):
        registry.lookup("stock").check_arguments({})


def test_annotations_of_a_serializer_may_name_what_only_type_checkers_import(monkeypatch):
    class Serializer:
        dumps = loads = bytes

        def __init__(self, options: Context) -> None: ...

    monkeypatch.setitem(globals(), "Serializer", Serializer)

    assert isinstance(load_codec_class(f"{__name__}.Serializer", {}, what="SERIALIZER"), Serializer)
