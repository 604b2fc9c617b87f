"""Run the example service in a subprocess that tests can inspect, freeze, kill and restart."""

import json
import signal
import sqlite3
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import pytest
from django.conf import settings as django_settings
from django.test import override_settings

from config.servers.ports import free_port
from coordination import distributed_transaction
from coordination.connections import http
from coordination.transactions import tasks
from coordination.transactions.core.types import BranchWork, Form, Mode
from coordination.transactions.recovery import sweeper
from coordination.transactions.stores.tables import Transaction
from tests.support.transactions import broker, ledger

ROOT = Path(__file__).resolve().parents[3]
KEYS = {"2026": "s" * 32}


class ExampleServiceProcess:
    """`examples.http_participant.service` with two accounts of 100 cents."""

    def __init__(self, folder: Path, keys: dict[str, str]) -> None:
        self.database = folder / "accounts.sqlite3"
        self.port = free_port()
        self.keys = keys
        self.log = folder / "service.log"
        self.process: subprocess.Popen[bytes] | None = None

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.port}/branches?v=1"

    def start(self) -> None:
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(
                [
                    sys.executable,
                    "-m",
                    "examples.http_participant.service",
                    "--port",
                    str(self.port),
                    "--database",
                    str(self.database),
                ],
                cwd=ROOT,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
            )
        assert self.process.stdin is not None
        assert self.process.stdout is not None
        with self.process.stdin as keys:
            keys.write(json.dumps(self.keys).encode())
        assert self.process.stdout.readline(), self.log.read_text()

    def signal(self, number: int) -> None:
        assert self.process is not None
        self.process.send_signal(number)

    def kill(self) -> None:
        """Kill the service with SIGKILL."""
        assert self.process is not None
        self.process.kill()
        self.process.wait()
        assert self.process.stdout is not None
        self.process.stdout.close()

    def execute(self, sql: str, *params: Any) -> list[tuple[Any, ...]]:
        with closing(sqlite3.connect(self.database, timeout=10)) as connection, connection:
            return connection.execute(sql, params).fetchall()

    def fill(self) -> None:
        self.execute("DELETE FROM branch")
        self.execute("DELETE FROM account")
        self.execute("INSERT INTO account (name, cents) VALUES ('a', 100), ('b', 100)")

    def cents(self, account: str = "a") -> tuple[int, int]:
        """Return an account's balance and its reserved amount."""
        (row,) = self.execute("SELECT cents, held FROM account WHERE name = ?", account)
        return row[0], row[1]

    def states(self) -> list[str]:
        return [row[0] for row in self.execute("SELECT state FROM branch ORDER BY at")]


@pytest.fixture(scope="module", name="running_service")
def started_service(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ExampleServiceProcess]:
    service = ExampleServiceProcess(tmp_path_factory.mktemp("service"), KEYS)
    service.start()
    yield service
    http.close_idle()
    service.kill()


@pytest.fixture(name="service")
def routed_service(running_service: ExampleServiceProcess) -> Iterator[ExampleServiceProcess]:
    """The service with funded accounts, configured as the participants `far.*`."""
    running_service.fill()
    with called(running_service.url):
        yield running_service
    running_service.signal(signal.SIGCONT)
    http.close_idle()


@contextmanager
def called(
    url: str,
    *,
    pattern: str = "far.*",
    timeout: float = 5,
    keys: dict[str, str] | None = None,
    **more: Any,
) -> Iterator[None]:
    """Route the participants that match a pattern to this URL."""
    options = {"URL": url, "KEYS": keys or KEYS, "TIMEOUT": timeout, "PLAIN_HTTP": True, **more}
    changes = {"HTTP_PARTICIPANTS": {pattern: options}}
    with override_settings(COORDINATION=django_settings.COORDINATION | changes):
        yield


def sweep() -> None:
    """Do the pending work of this node's sweeper and workers now."""
    for _ in range(3):
        ledger.execute("default", "UPDATE concord_transaction SET next_at = '2000-01-01'")
        ledger.execute("default", "UPDATE concord_branch SET next_at = NULL")
        sweeper.sweep_once()
        node = django_settings.COORDINATION["NODE"]
        for queue, task in (
            (f"{node}.prepare", tasks.prepare_branches),
            (f"{node}.finish", tasks.finish_branches),
        ):
            asked = broker.messages(queue)
            with broker.queues() as client:
                client.delete(queue)
            for message in asked:
                task(**message.kwargs)


def expire(gid: str) -> None:
    """Move a transaction's deadline into the past."""
    sql = "UPDATE concord_transaction SET deadline_at = '2000-01-01' WHERE gid = %s"
    ledger.execute("default", sql, gid)


def state(gid: str) -> tuple[str | None, bool]:
    """Return a transaction's outcome and whether it has finished."""
    row = Transaction.objects.get(gid=gid)
    return row.outcome, row.ended_at is not None


def move(cents: int = 10, *, deadline: float = 10, local: int | None = None) -> str:
    """Transfer cents from the service's account to a local database."""
    tx = distributed_transaction("move", deadline=deadline, wait=False)
    tx.enlist("far.add", account="a", cents=-cents)
    tx.enlist("test.a.add", cents=cents if local is None else local)
    return tx.submit()


def total(service: ExampleServiceProcess) -> int:
    return sum(service.cents()) + ledger.amount("bank_a")


def work(gid: str, *, remaining_ms: int = 5_000) -> BranchWork:
    return BranchWork(
        gid=gid,
        seq=1,
        participant="far.add",
        using="",
        mode=Mode.HTTP,
        form=Form.PREPARE,
        args={"account": "a", "cents": -10},
        remaining_ms=remaining_ms,
    )
