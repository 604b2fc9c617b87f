"""Each of Django's methods is wrapped once, and its hooks run in the order of the layers."""

from dataclasses import fields
from types import SimpleNamespace

import pytest
from django.db.backends.postgresql.base import DatabaseWrapper

from coordination.connections.django_db import patches
from coordination.connections.django_db.connection_state import HOOKS, ConnectionState

LAYERS = [field.name for field in fields(ConnectionState)]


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
