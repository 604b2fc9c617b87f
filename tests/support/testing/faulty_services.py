"""The example HTTP service, and variants with one bug each."""

import sqlite3
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

from examples.http_participant import service
from examples.http_participant.service import (
    CANCELLED,
    COMMITTED,
    DONE,
    PREPARED,
    REFUSED,
    SqliteBank,
)

KEYS = {"2026": "s" * 32}
Answer = tuple[int, dict[str, Any]]
CENTS = 1_000


class HoldsTwice(SqliteBank):
    def perform(self, payload: dict[str, Any]) -> Answer:
        if payload["phase"] == "prepare":
            self.execute("DELETE FROM branch WHERE state = 'prepared'")
        return super().perform(payload)

    def execute(self, sql: str, *params: Any) -> None:
        with closing(self._connect()) as database:
            database.execute(sql, params)


class AddsTwice(HoldsTwice):
    def perform(self, payload: dict[str, Any]) -> Answer:
        if payload["phase"] == "commit":
            self.execute("UPDATE account SET cents = cents - 1")
        return SqliteBank.perform(self, payload)


class ReturnsTwice(HoldsTwice):
    def perform(self, payload: dict[str, Any]) -> Answer:
        if payload["phase"] == "cancel":
            self.execute("UPDATE branch SET state = 'prepared' WHERE id = ?", payload["branch"])
        return SqliteBank.perform(self, payload)


class Races(HoldsTwice):
    """Checks whether a branch exists before it takes the lock, which is a race condition."""

    def __init__(self, path: str) -> None:
        super().__init__(path)
        self._both = threading.Barrier(2)
        self._first_done = threading.Event()

    def perform(self, payload: dict[str, Any]) -> Answer:
        if payload["phase"] != "prepare":
            return SqliteBank.perform(self, payload)
        with closing(self._connect()) as database:
            sql = "SELECT 1 FROM branch WHERE id = ?"
            known = database.execute(sql, (payload["branch"],)).fetchone()
        if known is not None:
            return SqliteBank.perform(self, payload)
        self._first_done.clear()
        try:
            second = self._both.wait(timeout=3) == 1
        except threading.BrokenBarrierError:
            self._both.reset()
            return SqliteBank.perform(self, payload)
        if second:
            self._first_done.wait(3)
            self.execute("DELETE FROM branch WHERE id = ?", payload["branch"])
        answer = SqliteBank.perform(self, payload)
        self._first_done.set()
        return answer


class KnowsNoCancel(SqliteBank):
    def _finish(
        self, database: sqlite3.Connection, state: str | None, branch: str, wanted: str
    ) -> Answer:
        if state is None:
            return REFUSED, {"reason": "unknown branch"}
        return super()._finish(database, state, branch, wanted)


class ForgetsTheCancel(HoldsTwice):
    def perform(self, payload: dict[str, Any]) -> Answer:
        if payload["phase"] == "prepare":
            self.execute("DELETE FROM branch WHERE state = ?", CANCELLED)
        return SqliteBank.perform(self, payload)


class SaysDone(SqliteBank):
    def _finish(
        self, database: sqlite3.Connection, state: str | None, branch: str, wanted: str
    ) -> Answer:
        if state is None and wanted == COMMITTED:
            return DONE, {}
        return super()._finish(database, state, branch, wanted)


class TakesBack(SqliteBank):
    def _finish(
        self, database: sqlite3.Connection, state: str | None, branch: str, wanted: str
    ) -> Answer:
        if state == COMMITTED and wanted == CANCELLED:
            database.execute("UPDATE account SET cents = cents + 1")
            return DONE, {}
        return super()._finish(database, state, branch, wanted)


class ForgetsThePrepare(HoldsTwice):
    """Loses a prepared branch when its caller's connection closes."""

    def perform(self, payload: dict[str, Any]) -> Answer:
        if payload["phase"] == "prepare":
            sql = "UPDATE branch SET state = ? WHERE id = ? AND state = ?"
            self.execute(sql, CANCELLED, payload["branch"], PREPARED)
        return SqliteBank.perform(self, payload)


BANKS: dict[str, type[SqliteBank]] = {
    "good": SqliteBank,
    "holds-twice": HoldsTwice,
    "adds-twice": AddsTwice,
    "returns-twice": ReturnsTwice,
    "races": Races,
    "knows-no-cancel": KnowsNoCancel,
    "forgets-the-cancel": ForgetsTheCancel,
    "says-done": SaysDone,
    "takes-back": TakesBack,
    "forgets-the-prepare": ForgetsThePrepare,
    "believes": SqliteBank,
}


class UnverifiedHandler(service.BranchRequestHandler):
    """Accepts requests without checking their signature."""

    def check_signature(self, body: bytes) -> str:
        return ""


@contextmanager
def serving(folder: Path) -> Iterator[dict[str, tuple[str, str]]]:
    """Run all the services, and yield each one's URL and database by name."""
    running: list[tuple[service.BankServer, threading.Thread]] = []
    found: dict[str, tuple[str, str]] = {}
    for name, kind in BANKS.items():
        path = folder / f"{name}.sqlite3"
        bank = kind(str(path))
        with closing(sqlite3.connect(path)) as database, database:
            database.execute("INSERT INTO account (name, cents) VALUES ('a', ?)", (CENTS,))
        server = service.BankServer(0, bank, KEYS)
        if name == "believes":
            server.RequestHandlerClass = UnverifiedHandler
        thread = threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True)
        thread.start()
        running.append((server, thread))
        found[name] = (f"http://127.0.0.1:{server.server_address[1]}/", str(path))
    try:
        yield found
    finally:
        for server, thread in running:
            server.shutdown()
            server.server_close()
            thread.join(timeout=20)
