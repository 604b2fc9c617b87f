"""Holders in other processes, and servers that a holder reaches through a proxy.

The store "far" is the holder's way to the server, through that proxy. "near" is its rival's.
"""

import os
import secrets
import threading
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from urllib.parse import urlsplit

import psutil
import pytest
from django.db import connections

from coordination.connections.postgresql import listener, pool
from tests.support.connections.own_redis import OwnRedis
from tests.support.connections.pgbouncer import pgbouncer
from tests.support.connections.postgresql_pair import pair
from tests.support.connections.unreliable_proxy import UnreliableProxy
from tests.support.runtime.forked_child import fork
from tests.support.scratch_databases import migrate

GRACE_S = 1
"""The shortest that the setting allows. The tests that take the time use the default."""
STORES = ["database", "redis"]


@pytest.fixture
def name():
    return f"test:{secrets.token_hex(6)}"


@pytest.fixture
def short_grace(settings):
    settings.COORDINATION = settings.COORDINATION | {"LOCKS": {"DISCONNECT_GRACE": GRACE_S}}


@contextmanager
def other_process(acquire):
    """Yield a process that has called `acquire`, and keeps the result. Kill it afterwards."""
    reading, writing = os.pipe()

    def hold():
        kept = acquire()
        os.write(writing, b"y" if kept else b"n")
        threading.Event().wait()

    child = psutil.Process(fork(hold))
    os.close(writing)
    try:
        assert os.read(reading, 1) == b"y"
        yield child
    finally:
        os.close(reading)
        child.kill()
        child.wait()


@dataclass
class Site:
    proxy: UnreliableProxy
    restarts: list
    """Functions that stop and start the server."""
    hides_death: bool = False


def entry_of(servers):
    url = urlsplit(servers.url)
    login = {"NAME": url.path[1:], "USER": url.username, "PASSWORD": url.password}
    return login | {
        "ENGINE": "django.db.backends.postgresql",
        "HOST": url.hostname,
        "PORT": url.port,
    }


@pytest.fixture(scope="module")
def postgresql():
    with pair() as servers:
        migrate(entry_of(servers))
        yield servers


@contextmanager
def redis_site(folder):
    server = OwnRedis(folder, "--appendonly", "yes", "--appendfsync", "always")
    try:
        with UnreliableProxy(server.port) as proxy:
            stores = {
                "near": {"BACKEND": "redis", "LOCATION": server.url},
                "far": {"BACKEND": "redis", "LOCATION": f"redis://127.0.0.1:{proxy.port}/0"},
            }
            yield stores, Site(proxy, [lambda: (server.kill(), server.start())])
    finally:
        server.kill()


@contextmanager
def postgresql_site(servers, folder, *, is_pooled):
    server, near = servers.primary, connections.settings["default"] | entry_of(servers)
    with ExitStack() as stack:
        port = stack.enter_context(pgbouncer(near, folder)) if is_pooled else near["PORT"]
        proxy = stack.enter_context(UnreliableProxy(port))
        for alias, entry in {"near": near, "far": near | {"PORT": proxy.port}}.items():
            connections.settings[alias] = entry | {"OPTIONS": {}}
            stack.callback(connections.settings.pop, alias)
        stack.callback(pool.drop_all)
        stack.callback(listener.stop_all)
        stores = {alias: {"BACKEND": "database", "USING": alias} for alias in ("near", "far")}
        restarts = [
            lambda: (server.stop(), server.start()),
            lambda: (server.kill(), server.start()),
        ]
        yield stores, Site(proxy, restarts, hides_death=is_pooled)


@pytest.fixture(params=["redis", "postgresql", "pgbouncer"])
def site(request, tmp_path, settings):
    if request.param == "redis":
        made = redis_site(tmp_path)
    else:
        servers = request.getfixturevalue("postgresql")
        made = postgresql_site(servers, tmp_path, is_pooled=request.param == "pgbouncer")
    with made as (stores, site):
        locks = settings.COORDINATION.get("LOCKS", {})
        settings.COORDINATION = {"NODE": "t", "STORES": stores, "DEFAULT": "near", "LOCKS": locks}
        yield site
