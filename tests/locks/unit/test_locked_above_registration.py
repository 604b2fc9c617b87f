"""`@locked` raises above a decorator that has registered the function without the lock."""

import functools
from collections import defaultdict

import pytest
from django.apps import apps
from django.db.models.signals import post_save
from django.dispatch import Signal, receiver

from coordination import InvalidArgument, consumer, locked
from coordination.queues import declared_consumers

decorate = locked("name")


@pytest.fixture(params=["sync", "async"])
def function(request):
    def handle(sender=None, **kwargs): ...

    async def ahandle(sender=None, **kwargs): ...

    return handle if request.param == "sync" else ahandle


def wrapped(function):
    @functools.wraps(function)
    def wrapper(*args, **kwargs):
        return function(*args, **kwargs)

    return wrapper


def test_above_consumer(function, monkeypatch):
    monkeypatch.setattr(declared_consumers, "_declared", {})
    declare = consumer("test.locked")
    declare(decorate(function))
    declare(function)

    for layered in (function, wrapped(function)):
        with pytest.raises(InvalidArgument, match="above @consumer"):
            decorate(layered)


@pytest.mark.parametrize("options", [{}, {"weak": False}, {"dispatch_uid": "a", "sender": int}])
def test_above_receiver(function, options):
    signals = [Signal(), Signal()]
    receiver(signals, **options)(function)

    for layered in (function, wrapped(function), staticmethod(function)):
        with pytest.raises(InvalidArgument, match="above @receiver"):
            decorate(layered)


def test_above_receiver_whose_sender_is_not_loaded(function, monkeypatch):
    monkeypatch.setattr(apps, "_pending_operations", defaultdict(list))

    with pytest.raises(InvalidArgument, match="above @receiver"):
        decorate(receiver(post_save, sender="later.Order")(function))


def test_disconnected_receiver_can_be_replaced_with_a_locked_one(function):
    signal = Signal()
    signal.connect(function, dispatch_uid="a")
    signal.disconnect(dispatch_uid="a")

    replacement = receiver(signal)(decorate(function))

    assert signal.disconnect(replacement)
