"""The processes and users of the dashboard benchmark, and readings of the observer's progress."""

import os
import socket
import sys
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager

from django.db import connection

from config.servers import ServerError, Servers
from config.servers.ports import free_port

START_S = 60
WARM_UP_S = 2
_SEQUENCED = "SELECT coalesce(max(seq), 0) FROM concord_cursor WHERE name = 'feed'"
_LAG = """
SELECT extract(epoch FROM clock_timestamp()) * 1000 - newest_us / 1000.0 FROM concord_event_batch
WHERE object = 'counter' ORDER BY last_seq DESC LIMIT 1"""


def sequenced_events() -> float:
    """Return the number of events to which the observer has given a feed position."""
    return _read_number(_SEQUENCED)


def observer_lag_ms() -> float:
    """Return the age of the newest counter event that the observer has sequenced."""
    return _read_number(_LAG)


def _read_number(query: str) -> float:
    with connection.cursor() as cursor:
        cursor.execute(query)
        return float(cursor.fetchone()[0])


def wait_until(what: str, holds: Callable[[], bool], *, seconds: float = START_S) -> None:
    """Wait until `holds()` is true. Raises ServerError after `seconds`."""
    deadline = time.monotonic() + seconds
    while not holds():
        if time.monotonic() > deadline:
            raise ServerError(f"waited {seconds} s for {what}")
        time.sleep(0.1)


def create_sessions(count: int) -> list[str]:
    """Log in `count` new users and return their session keys.

    They get the view permission from a group, because a superuser's is checked without a query.
    """
    from django.contrib.auth.models import Group, Permission, User
    from django.test import Client

    group, _ = Group.objects.get_or_create(name="bench-viewers")
    group.permissions.add(Permission.objects.get(codename="view_transactionrecord"))
    keys = []
    for number in range(count):
        user, _ = User.objects.get_or_create(username=f"bench-viewer-{number}")
        user.groups.add(group)
        client = Client()
        client.force_login(user)
        keys.append(client.cookies["sessionid"].value)
    return keys


@contextmanager
def running_web(servers: Servers, environment: Mapping[str, str]) -> Iterator[str]:
    """Run uvicorn with additional environment variables, and yield its origin."""
    port = free_port()
    command = [
        sys.executable,
        "-m",
        "uvicorn",
        "config.asgi:application",
        "--port",
        str(port),
        "--lifespan",
        "off",
        "--log-level",
        "error",
        "--timeout-graceful-shutdown",
        "2",
    ]
    servers.run("web", command, {**os.environ, **environment, "PORT": str(port)})
    try:
        wait_until("the web server to start", lambda: is_listening(port))
        yield f"http://127.0.0.1:{port}"
    finally:
        servers.halt("web")


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@contextmanager
def running_load(servers: Servers) -> Iterator[None]:
    """Run the load, from shortly before the block until its end."""
    before = sequenced_events()
    program = "from bench.dashboard.load import generate_load; generate_load()"
    servers.run("load", [sys.executable, "-c", program])
    try:
        wait_until("the load's first events", lambda: sequenced_events() > before)
        time.sleep(WARM_UP_S)
        yield
    finally:
        servers.halt("load")


def wait_for_idle_observer() -> None:
    """Wait until the observer has sequenced nothing for a second."""

    def is_idle() -> bool:
        before = sequenced_events()
        time.sleep(1)
        return sequenced_events() == before

    wait_until("the observer to catch up", is_idle)
