"""A branch on a server that cannot prepare votes no, and nothing is lost."""

from collections.abc import Iterator
from pathlib import Path
from urllib.parse import urlsplit

import psutil
import pytest
from django.core.management import call_command
from django.core.management.base import SystemCheckError
from django.db import connections

from config.servers import Servers
from coordination import distributed_transaction, participant
from coordination.exceptions import TransactionAborted
from coordination.transactions.participants import registry
from coordination.transactions.stores.tables import Transaction
from tests.support.databases import WITH_LEDGERS
from tests.support.transactions import ledger

pytestmark = WITH_LEDGERS

BARE = "bare"


@pytest.fixture
def bare_server(monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    """Provide a PostgreSQL server with the default max_prepared_transactions = 0."""
    for variable in ("DATABASE_URL", "BANK_A_URL", "BANK_B_URL"):
        monkeypatch.delenv(variable)
    with Servers("postgresql") as servers:
        program = psutil.Process(servers.pid("postgresql")).cmdline()
        configuration = Path(program[program.index("-D") + 1]) / "postgresql.conf"
        with configuration.open("a") as settings:
            settings.write("max_prepared_transactions = 0\n")
        servers.restart("postgresql")
        yield servers.environment["BANK_A_URL"]


@pytest.fixture
def bare(bare_server: str, transactional_db: None) -> Iterator[str]:
    """Provide that server as a database alias with a participant, for this test only."""
    url = urlsplit(bare_server)
    entry = connections["bank_a"].settings_dict | {
        "NAME": url.path[1:],
        "USER": url.username,
        "PASSWORD": url.password,
        "PORT": url.port,
    }
    connections.settings[BARE] = entry
    before = dict(registry._registry)
    for name, mode in (("test.bare", "xa"), ("test.bare.last", "last")):
        participant(name, using=BARE, mode=mode)(
            lambda ctx: ledger.execute(BARE, "UPDATE ledger SET amount = amount + 1")
        )
    call_command("migrate", "coordination", database=BARE, verbosity=0)
    ledger.execute(BARE, "CREATE TABLE ledger AS SELECT 1 AS id, 100 AS amount")
    try:
        yield BARE
    finally:
        registry._registry.clear()
        registry._registry.update(before)
        connections[BARE].close()
        del connections[BARE], connections.settings[BARE]


def test_server_without_prepared_transactions_votes_no_and_fails_the_check(bare: str) -> None:
    with pytest.raises(TransactionAborted, match=r"transactions are disabled\. Run `ALTER SYSTEM"):
        with distributed_transaction("bare") as tx:
            tx.enlist("test.bare")
            tx.enlist("test.a.add", cents=1)

    row = Transaction.objects.get(gid=tx.gid)
    assert (row.outcome, row.ended_at is not None) == ("aborted", True)
    assert (ledger.amount(bare), ledger.amount("bank_a")) == (100, 100)
    assert connections[bare].get_autocommit()
    call_command("migrate", "coordination", database=bare, skip_checks=False, verbosity=0)
    with pytest.raises(SystemCheckError, match=r"(?s)ERRORS:.*E122.*ALTER SYSTEM.*WARNINGS:"):
        call_command("check", deploy=True, databases=[bare])

    with distributed_transaction("bare") as alone:
        alone.enlist("test.bare")
    assert (alone.result(), ledger.amount(bare)) == ("committed", 101)


def test_a_server_without_prepared_transactions_may_commit_last(bare: str) -> None:
    for cents in (1, -500):
        tx = distributed_transaction("bare")
        tx.enlist("test.bare.last")
        tx.enlist("test.a.add", cents=cents)
        tx.submit()
        assert tx.result(until="applied") == ("committed" if cents == 1 else "aborted")

    assert (ledger.amount(bare), ledger.amount("bank_a")) == (101, 101)


def test_server_at_max_prepared_transactions_votes_no_and_recovers() -> None:
    most = int(ledger.execute("bank_b", "SHOW max_prepared_transactions")[0][0])
    for number in range(most):
        ledger.execute("bank_b", "BEGIN")
        ledger.execute("bank_b", f"PREPARE TRANSACTION 'test-{number}'")

    with pytest.raises(TransactionAborted, match="maximum number of prepared transactions"):
        with distributed_transaction("full") as tx:
            tx.enlist("test.a.add", cents=1)
            tx.enlist("test.b.add", cents=1)
    assert Transaction.objects.get(gid=tx.gid).ended_at is not None

    ledger.sweep_prepared("bank_b")
    with distributed_transaction("free") as tx:
        tx.enlist("test.a.add", cents=1)
        tx.enlist("test.b.add", cents=1)
    assert (ledger.amount("bank_a"), ledger.amount("bank_b")) == (101, 101)
