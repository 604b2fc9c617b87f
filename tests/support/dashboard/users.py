"""Users, clients and a real web process for the dashboard's tests."""

import os
import signal
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest
from django.conf import settings
from django.contrib.auth.models import Permission, User
from django.db import connection
from django.test import Client
from django.utils import timezone

from config.servers.ports import free_port
from coordination.connections.postgresql import listener, pool
from coordination.connections.shared_connections import close_idle
from coordination.health.queries import MARKER
from tests.support.dashboard.workers import forget_workers
from tests.support.environment import database_urls
from tests.support.waiting import until

ROOT = Path(__file__).resolve().parents[3]
PASSWORD = "tell-no-one-7"
# The health probe, audit log, queue store and traceback writer keep their idle connections.
# So may the check for spare connections, and threads that an earlier test has used.
OTHERS = f"""
SELECT array_agg(query) FROM pg_stat_activity WHERE datname = current_database()
AND backend_type = 'client backend' AND pid <> pg_backend_pid()
AND NOT starts_with(query, '{MARKER}')
AND NOT (state = 'idle' AND state_change < %s)
AND NOT (state = 'idle' AND query ~ 'concord_audit_head|concord_queue\\M|concord_failure')
AND NOT (state = 'idle' AND query ~ 'max_connections|concord_commit_count')"""


@dataclass
class Web:
    """A web process, by default the demo under uvicorn. `log` is the file with all its output."""

    port: int
    environment: dict[str, str]
    log: Path
    process: subprocess.Popen[bytes] | None = field(default=None)
    arguments: tuple[str, ...] = ()
    """Python's arguments for another server."""
    folder: Path = ROOT

    @property
    def origin(self) -> str:
        return f"http://127.0.0.1:{self.port}"

    def start(self) -> None:
        arguments = self.arguments or [
            "-m",
            "uvicorn",
            "config.asgi:application",
            "--host",
            "127.0.0.1",
            "--port",
            str(self.port),
            "--lifespan",
            "off",
            "--no-access-log",
            "--log-level",
            "warning",
            "--ws-max-size",
            "65536",
            "--timeout-graceful-shutdown",
            "1",
        ]
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(
                [sys.executable, *arguments],
                cwd=self.folder,
                env=self.environment,
                stdout=log,
                stderr=log,
            )
        until(lambda: self._answers() or self.process.poll() is not None)
        assert self.process.poll() is None, self.log.read_text()

    def _answers(self) -> bool:
        try:
            with urllib.request.urlopen(f"http://127.0.0.1:{self.port}/livez", timeout=2):
                return True
        except OSError:
            return False

    def kill(self) -> None:
        """Kill the process with SIGKILL, to simulate a crash."""
        assert self.process is not None
        self.process.send_signal(signal.SIGKILL)
        self.process.wait()

    def stop(self) -> None:
        assert self.process is not None
        if self.process.poll() is None:
            self.process.terminate()
            self.process.wait(timeout=10)


@pytest.fixture(scope="module")
def web(django_db_setup: None, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Web]:
    """Run a web process for one module, with hashed static files as in production."""
    folder = tmp_path_factory.mktemp("web")
    # Hashed and compressed once for all modules of this process.
    static = tmp_path_factory.getbasetemp() / "static"
    port = free_port()
    environment = {
        **os.environ,
        "PORT": str(port),
        "STATIC_MANIFEST": "1",
        "STATIC_ROOT": str(static),
        "LOG_LEVEL": "WARNING",
        **database_urls(),
    }
    if not static.exists():
        command = [sys.executable, "manage.py", "collectstatic", "--noinput", "--verbosity", "0"]
        subprocess.run(command, cwd=ROOT, env=environment, check=True)
    forget_workers()
    running = Web(port=port, environment=environment, log=folder / "web.log")
    running.start()
    yield running
    running.stop()


@pytest.fixture
def settled(transactional_db: None) -> Iterator[None]:
    """Wait for the web process to close its connections before the tables are truncated.

    A query over several tables could deadlock with the truncation.
    """
    started = [timezone.now()]
    yield
    # Close this process's own connections, which the lock tests leave open.
    listener.stop_all()
    pool.drop_all()
    close_idle()
    with connection.cursor() as cursor:
        until(
            lambda: not cursor.execute(OTHERS, started).fetchone()[0],
            "other connections are closed",
        )


def make_user(name: str, *permissions: str, **fields: Any) -> User:
    """Create a user with the given permissions of the `coordination` app."""
    user = User.objects.create_user(name, password=PASSWORD, **fields)
    for codename in permissions:
        user.user_permissions.add(
            Permission.objects.get(content_type__app_label="coordination", codename=codename)
        )
    return user


def viewer(name: str = "vera") -> User:
    """Create a user who may only view the dashboard."""
    return make_user(name, "view_transactionrecord")


def operator(name: str = "otto") -> User:
    """Create a user who may resolve transactions."""
    return make_user(
        name,
        "view_transactionrecord",
        "resolve_transaction",
        "retry_transaction",
        "acknowledge_violation",
        is_staff=True,
    )


def signed_in(user: User) -> Client:
    """Return a test client that is logged in as `user`."""
    client = Client()
    client.force_login(user)
    return client


def session_of(user: User) -> str:
    """Log in as `user`, and return the session cookie."""
    client = Client()
    client.force_login(user)
    return client.cookies[settings.SESSION_COOKIE_NAME].value
