"""One Django project calls another over HTTP, with no shared database or broker."""

import json
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from django.conf import settings as django_settings

from config.servers.ports import free_port
from coordination import TransactionAborted, distributed_transaction
from coordination.connections import http
from coordination.transactions.execution import action_runner
from tests.support.databases import ALIASES
from tests.support.http.example_service import called, expire, state, sweep
from tests.support.transactions import ledger
from tests.support.waiting import until

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

ROOT = Path(__file__).resolve().parents[3]
KEYS = {"2026": "s" * 32}


class Project:
    """The other project's web process."""

    def __init__(self, environment: dict[str, str], log: Path) -> None:
        callers = {django_settings.COORDINATION["NODE"]: {"KEYS": KEYS, "PARTICIPANTS": ["test.*"]}}
        self._environment = environment | {"HTTP_CALLERS": json.dumps(callers)}
        self._log = log
        self.port = free_port()
        self.url = f"http://127.0.0.1:{self.port}/concord/branches/"

    def start(self) -> None:
        command = [
            sys.executable,
            "-m",
            "uvicorn",
            "tests.support.http.remote_project:server",
            "--host",
            "127.0.0.1",
            "--port",
            str(self.port),
            "--lifespan",
            "off",
            "--log-level",
            "warning",
        ]
        with self._log.open("ab") as log:
            self.process = subprocess.Popen(
                command, cwd=ROOT, env=self._environment, stdout=log, stderr=log
            )
        until(lambda: self._listens() or self.process.poll() is not None)
        assert self.process.poll() is None, self._log.read_text()

    def _listens(self) -> bool:
        try:
            with socket.create_connection(("127.0.0.1", self.port), timeout=1):
                return True
        except OSError:
            return False

    def kill(self) -> None:
        self.process.send_signal(signal.SIGKILL)
        self.process.wait()


@pytest.fixture
def project(process_environment: dict[str, str], tmp_path: Path) -> Iterator[Project]:
    """The other project, configured as the participants `test.b.*`."""
    running = Project(process_environment, tmp_path / "log")
    with ledger.ledgers():
        running.start()
        with called(running.url, pattern="test.b.*"):
            yield running
        http.close_idle()
        running.kill()


def move(cents: int = 10) -> str:
    tx = distributed_transaction("export", wait=False)
    tx.enlist("test.b.add", cents=cents)
    tx.enlist("test.a.add", cents=-cents)
    return tx.submit()


def amounts() -> tuple[int, int]:
    return ledger.amount("bank_a"), ledger.amount("bank_b")


def test_both_projects_commit_or_neither_does(project: Project) -> None:
    committed, refused = move(), move(-500)

    assert (state(committed), state(refused)) == (("committed", True), ("aborted", True))
    assert (amounts(), ledger.prepared("bank_b")) == ((90, 110), [])


def test_a_project_killed_between_prepare_and_commit_commits_when_it_is_back(
    project: Project, monkeypatch: pytest.MonkeyPatch
) -> None:
    cast = action_runner.start_votes

    def kill_and_cast(*args: object, **kwargs: object) -> object:
        project.kill()
        return cast(*args, **kwargs)  # type: ignore[arg-type]

    with monkeypatch.context() as patch:
        patch.setattr(action_runner, "start_votes", kill_and_cast)
        gid = move()
    assert (state(gid), len(ledger.prepared("bank_b"))) == (("committed", False), 1)
    sweep()
    assert state(gid) == ("committed", False)

    project.start()
    sweep()
    assert (state(gid), amounts(), ledger.prepared("bank_b")) == (
        ("committed", True),
        (90, 110),
        [],
    )


def test_a_frozen_project_keeps_nothing_prepared_after_the_abort(project: Project) -> None:
    project.process.send_signal(signal.SIGSTOP)
    with called(project.url, pattern="test.b.*", timeout=0.3):
        gid = move()
        expire(gid)
        sweep()
    assert state(gid) == ("aborted", False)
    project.process.send_signal(signal.SIGCONT)
    sweep()

    assert (state(gid), amounts(), ledger.prepared("bank_b")) == (("aborted", True), (100, 100), [])


def test_results_and_exception_classes_cross_http(project: Project) -> None:
    for protocol in ("2pc", "saga"):
        with distributed_transaction("export", protocol=protocol) as tx:
            step = tx.enlist("test.b.invert", number=20)
            tx.enlist("test.a.add", cents=step["cents"])
        assert step.result() == {"cents": 5}
    with pytest.raises(TransactionAborted) as caught, distributed_transaction("export") as tx:
        tx.enlist("test.b.invert", number=0)

    assert amounts() == (110, 102)
    assert caught.value.exception_class == "ZeroDivisionError"
