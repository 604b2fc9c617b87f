"""Each of Django's methods is wrapped once, and its hooks run in the order of the layers."""

import inspect
from dataclasses import fields
from types import SimpleNamespace
from typing import get_args, get_type_hints

import pytest
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.backends.postgresql.base import DatabaseWrapper

from coordination.connections.django_db import patches
from coordination.connections.django_db.connection_state import HOOKS, ConnectionState

LAYERS = [field.name for field in fields(ConnectionState)]
FIELD_TYPES = get_type_hints(ConnectionState)


def function_of(hook):
    layer, name = hook.split(".")
    layer_class, _none = get_args(FIELD_TYPES[layer])
    return getattr(layer_class, name)


def is_hook(function):
    return not {"proceed", "_proceed"}.isdisjoint(inspect.signature(function).parameters)


@pytest.mark.parametrize("method", HOOKS)
def test_hooks_take_the_arguments_of_djangos_method(method, django_db_blocker):
    with django_db_blocker.unblock():  # the blocker replaces `ensure_connection`
        original = getattr(BaseDatabaseWrapper, method)
    _self, *parameters = inspect.signature(original).parameters.values()
    required = [parameter for parameter in parameters if parameter.default is parameter.empty]
    by_name = {parameter.name: None for parameter in parameters}

    for hook in HOOKS[method]:
        signature = inspect.signature(function_of(hook))
        signature.bind("layer", "proceed", "connection", *required)
        signature.bind("layer", "proceed", "connection", **by_name)


def test_table_lists_exactly_the_hooks_of_the_layers():
    classes = {cls for field_type in FIELD_TYPES.values() for cls in get_args(field_type)}
    methods = [method for cls in classes for method in vars(cls).values()]

    defined = set(filter(is_hook, filter(inspect.isfunction, methods)))

    assert defined == {function_of(hook) for hooks in HOOKS.values() for hook in hooks}


def noting(calls, layer):
    def hook(proceed, _connection):
        calls.append(layer)
        proceed()

    return hook


@pytest.mark.parametrize("method", HOOKS)
def test_hooks_run_once_and_in_order_whichever_came_first(method):
    calls = []
    backend = type("Backend", (DatabaseWrapper,), {method: lambda _: calls.append("Django")})
    patches.hook_backend(backend)
    connection = type("Subclass", (backend,), {})({})
    hooks = dict(hook.split(".") for hook in HOOKS[method])
    for layer, name in reversed(hooks.items()):
        setattr(
            patches.state_of(connection), layer, SimpleNamespace(**{name: noting(calls, layer)})
        )

    getattr(connection, method)()

    assert calls == [*sorted(hooks, key=LAYERS.index), "Django"]
