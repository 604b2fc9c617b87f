"""An example HTTP transaction participant: bank accounts in SQLite, with only the standard library.

Use it as a model for services in other languages.
docs/guides/http-participants.md specifies the protocol,
and `python -m examples.http_participant.service --help` shows how to start the service.

One row for each branch records which steps took effect. A step and its row are written in one local
transaction. That makes each step idempotent, and lets the service reject a prepare that arrives
after its cancel.
"""

import argparse
import hashlib
import hmac
import json
import sqlite3
import sys
import time
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

BODY_BYTES_MAX = 1024 * 1024
CLOCK_SKEW_MAX_MS = 300_000
DONE, REFUSED, NOT_YET = 200, 409, 425
PREPARED, COMMITTED, CANCELLED = "prepared", "committed", "cancelled"

TABLES = """
CREATE TABLE IF NOT EXISTS account (
    name TEXT PRIMARY KEY, cents INTEGER NOT NULL CHECK (cents >= 0),
    held INTEGER NOT NULL DEFAULT 0);
CREATE TABLE IF NOT EXISTS branch (
    id TEXT PRIMARY KEY, state TEXT NOT NULL, account TEXT, cents INTEGER, at REAL NOT NULL);
"""

StatusAndBody = tuple[int, dict[str, Any]]


class SqliteBank:
    """Accounts that a branch can debit or credit."""

    def __init__(self, path: str) -> None:
        self._path = path
        with closing(self._connect()) as database:
            database.executescript(f"PRAGMA journal_mode = WAL; {TABLES}")

    def perform(self, payload: dict[str, Any]) -> StatusAndBody:
        """Run one phase of one branch, idempotently."""
        branch, args = payload["branch"], payload["args"]
        with closing(self._connect()) as database:
            # Take the write lock first, so that two requests cannot both see the branch as new.
            database.execute("BEGIN IMMEDIATE")
            row = database.execute("SELECT state FROM branch WHERE id = ?", (branch,)).fetchone()
            state = row[0] if row else None
            if payload["phase"] == "prepare":
                response = self._prepare(database, state, branch, args, payload["remaining_ms"])
            else:
                target_state = COMMITTED if payload["phase"] == "commit" else CANCELLED
                response = self._finish(database, state, branch, target_state)
            database.execute("COMMIT")
            return response

    def _prepare(
        self,
        database: sqlite3.Connection,
        state: str | None,
        branch: str,
        args: dict[str, Any],
        remaining_ms: int,
    ) -> StatusAndBody:
        if state in (PREPARED, COMMITTED):
            return DONE, {"vote": "yes"}
        if state == CANCELLED or remaining_ms <= 0:
            return REFUSED, {
                "reason": "the branch is already cancelled, or its deadline has passed"
            }
        account, cents = args["account"], args["cents"]
        # Debit the account now, so that the commit cannot fail for lack of funds.
        cursor = database.execute(
            "UPDATE account SET cents = cents + min(?, 0), held = held + max(-?, 0)"
            " WHERE name = ? AND cents + min(?, 0) >= 0",
            (cents, cents, account, cents),
        )
        if cursor.rowcount == 0:
            return REFUSED, {
                "reason": f"account {account} has insufficient funds or does not exist"
            }
        self._record_branch(database, branch, PREPARED, account, cents)
        return DONE, {"vote": "yes"}

    def _finish(
        self, database: sqlite3.Connection, state: str | None, branch: str, target_state: str
    ) -> StatusAndBody:
        if state == target_state:
            return DONE, {}
        if target_state == CANCELLED and state is None:
            self._record_branch(database, branch, CANCELLED)  # rejects a prepare that arrives later
            return DONE, {}
        if state != PREPARED:
            return REFUSED, {
                "reason": f"the branch is {state or 'unknown'} and cannot be {target_state}"
            }
        account, cents = database.execute(
            "SELECT account, cents FROM branch WHERE id = ?", (branch,)
        ).fetchone()
        added = max(cents, 0) if target_state == COMMITTED else max(-cents, 0)
        database.execute(
            "UPDATE account SET cents = cents + ?, held = held - max(-?, 0) WHERE name = ?",
            (added, cents, account),
        )
        database.execute("UPDATE branch SET state = ? WHERE id = ?", (target_state, branch))
        return DONE, {}

    def _record_branch(
        self, database: sqlite3.Connection, branch: str, state: str, *details: Any
    ) -> None:
        account, cents = details or (None, None)
        database.execute(
            "INSERT INTO branch VALUES (?, ?, ?, ?, ?)",
            (branch, state, account, cents, time.time()),
        )

    def _connect(self) -> sqlite3.Connection:
        database = sqlite3.connect(self._path, timeout=10, isolation_level=None)
        database.execute("PRAGMA synchronous = FULL")  # a yes vote must survive a power failure
        return database


def signature(secret: str, *lines: str) -> str:
    """Return the signature of a request or a response."""
    text = "\n".join(lines).encode()
    return "v1=" + hmac.new(secret.encode(), text, hashlib.sha256).hexdigest()


def signature_error(headers: Any, keys: dict[str, str], target: str, body: bytes) -> str:
    """Return why the request must be rejected, or an empty string if its signature is valid."""
    names = ("From", "Key", "Nonce", "Issued", "Expires")
    sender, key, nonce, issued, expires = (headers.get(f"Concord-{name}", "") for name in names)
    digest = hashlib.sha256(body).hexdigest()
    lines = ("concord-http-1", "POST", target, sender, key, nonce, issued, expires, digest)
    given = headers.get("Concord-Signature", "").encode(errors="replace")
    if not hmac.compare_digest(signature(keys.get(key, ""), *lines).encode(), given):
        return "wrong signature"
    now_ms = time.time() * 1000
    fresh = now_ms <= int(expires) and int(issued) <= now_ms + CLOCK_SKEW_MAX_MS
    return "" if key in keys and fresh else "unknown key, expired request, or too much clock skew"


class BranchRequestHandler(BaseHTTPRequestHandler):
    """Handles one request.

    A bad signature gets an unsigned 401. The protocol's responses are signed.
    """

    protocol_version = "HTTP/1.1"
    timeout = 60
    server: BankServer

    def do_POST(self) -> None:
        """Verify the request, run its phase and send the signed response."""
        size = self.headers.get("Content-Length", "")
        if not size.isdecimal() or int(size) > BODY_BYTES_MAX:
            self.close_connection = True
            self.send_error(413)
            return
        body = self.rfile.read(int(size))
        if error_text := self.check_signature(body):
            sys.stderr.write(f"rejected a request: {error_text}\n")
            self.send_error(401)
            return
        try:
            status, payload = self.server.bank.perform(json.loads(body))
        except sqlite3.OperationalError:
            status, payload = NOT_YET, {"reason": "the database is busy"}
        except (KeyError, TypeError, ValueError, sqlite3.Error) as error:
            status, payload = 400, {"reason": str(error)}
        self._respond(status, payload)

    def check_signature(self, body: bytes) -> str:
        """Return why this request must be rejected, or an empty string."""
        return signature_error(self.headers, self.server.keys, self.path, body)

    def _respond(self, status: int, payload: dict[str, Any]) -> None:
        response = json.dumps(payload).encode()
        request_signature, key_id = self.headers["Concord-Signature"], self.headers["Concord-Key"]
        digest = hashlib.sha256(response).hexdigest()
        lines = ("concord-http-answer-1", request_signature, str(status), digest)
        self.send_response(status)
        self.send_header("Content-Length", str(len(response)))
        self.send_header("Content-Type", "application/json")
        self.send_header("Concord-Signature", signature(self.server.keys[key_id], *lines))
        if status == NOT_YET:
            self.send_header("Retry-After", "1")
        self.end_headers()
        self.wfile.write(response)


class BankServer(ThreadingHTTPServer):
    """The HTTP server for a bank."""

    daemon_threads = True

    def __init__(self, port: int, bank: SqliteBank, keys: dict[str, str]) -> None:
        super().__init__(("127.0.0.1", port), BranchRequestHandler)
        self.bank, self.keys = bank, keys


def main() -> None:
    """Serve until killed.

    The keys are read as JSON from stdin, so that other users cannot see them.
    """
    parser = argparse.ArgumentParser(description=main.__doc__)
    parser.add_argument("--port", type=int, default=0)
    parser.add_argument("--database", required=True)
    options = parser.parse_args()
    service = BankServer(options.port, SqliteBank(options.database), json.load(sys.stdin))
    print(service.server_address[1], flush=True)  # the parent process waits for the port
    service.serve_forever()


if __name__ == "__main__":
    main()
