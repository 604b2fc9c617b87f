"""Runs the example service for the HTTP participants guide, and checks the Django service."""

import json
import os
import sqlite3
import threading
import time
from contextlib import closing

from django.test import Client

from coordination import counter
from coordination.kernel.http_signatures import SignedRequest
from coordination.kernel.transaction_ids import branch_gid, make_gid
from examples.http_participant.service import BankServer, SqliteBank


def _serve(server):
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return f"http://127.0.0.1:{server.server_address[1]}/branches"


def _bank_sql(sql):
    with closing(sqlite3.connect("bank.sqlite3", isolation_level=None)) as database:
        return database.execute(sql).fetchall()


os.environ["PAY_SECRET"] = "s" * 40
_keys = {"2026-11": os.environ["PAY_SECRET"]}
os.environ["PAY_URL"] = _serve(BankServer(0, SqliteBank("bank.sqlite3"), _keys))
_bank_sql("INSERT INTO account (name, cents) VALUES ('ann', 5000)")


def check_payment(tx):
    assert tx.result(until="applied") == "committed"
    assert _bank_sql("SELECT cents, held FROM account") == [(3001, 0)]
    assert counter("orders:paid").get() == 1


def check_django_service(account):
    gid = make_gid("orders", int(time.time()), os.urandom(8))
    branch = {"version": 1, "gid": gid, "branch": branch_gid(gid, 1), "attempt": 1}
    branch |= {"participant": "pay.change", "args": {"account": account.name, "cents": -1999}}

    assert _post(branch | {"phase": "prepare", "remaining_ms": 60_000}) == 200
    account.refresh_from_db()
    assert account.cents == 5000
    assert _post(branch | {"phase": "commit", "remaining_ms": None}) == 200
    account.refresh_from_db()
    assert account.cents == 3001


def _post(payload):
    """Send a signed request to the page's project, and return the response's status."""
    body, now_ms = json.dumps(payload).encode(), int(time.time() * 1000)
    request = SignedRequest(
        method="POST",
        target="/branches",
        sender="orders",
        key="2026-11",
        nonce=os.urandom(12).hex(),
        issued_ms=now_ms,
        expires_ms=now_ms + 300_000,
        body=body,
    )
    headers = request.headers(_keys["2026-11"])
    return Client().post("/branches", body, "application/json", headers=headers).status_code
