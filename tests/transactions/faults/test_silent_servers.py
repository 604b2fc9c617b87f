"""A silent server delays a caller only until its deadline, and the sweeper not at all."""

import os
import signal
import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from functools import partial

import pytest
from celery import signature
from django.db import connections

from coordination import distributed_transaction
from coordination.exceptions import CoordinationError, TransactionAborted
from coordination.management.subcommands import sweep as sweep_command
from coordination.runtime import deadlines, shutdown
from coordination.transactions.client import supervision
from coordination.transactions.recovery import sweeper
from tests.support.databases import ALIASES, WITH_LEDGERS
from tests.support.deadlines import within
from tests.support.threads import disconnected
from tests.support.transactions import broker, ledger
from tests.support.transactions.interrupted_callers import beside
from tests.support.transactions.recovery import PAST, begun, row
from tests.support.transactions.saga_runs import sweep_until_it_ended
from tests.support.transactions.saga_steps import hooks
from tests.support.waiting import pass_time, until

pytestmark = WITH_LEDGERS

DEADLINE_S, CLEANUP_S = 0.5, 0.5
LIMIT_S = DEADLINE_S + 2 * supervision.GRACE_MS / 1000 + CLEANUP_S
EXPIRE = f"{PAST}, deadline_at = now() - interval '1 second', created_at = now() - interval '61 s'"


@pytest.fixture(autouse=True)
def _short_cleanup(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.setattr(deadlines, "CLEANUP_S", CLEANUP_S)
    yield
    hooks.clear()


@contextmanager
def silent_database(using: str) -> Iterator[None]:
    """Freeze this thread's session, and let new connections get no answer."""
    ((pid,),) = ledger.execute(using, "SELECT pg_backend_pid()")
    with socket.create_server(("127.0.0.1", 0)) as silent, pytest.MonkeyPatch.context() as patch:
        patch.setitem(connections[using].settings_dict, "HOST", "127.0.0.1")
        patch.setitem(connections[using].settings_dict, "PORT", silent.getsockname()[1])
        os.kill(pid, signal.SIGSTOP)
        try:
            yield
        finally:
            os.kill(pid, signal.SIGCONT)


@contextmanager
def silent_broker() -> Iterator[None]:
    with socket.create_server(("127.0.0.1", 0)) as silent, pytest.MonkeyPatch.context() as patch:
        patch.setenv("CELERY_BROKER_WRITE_URL", f"redis://127.0.0.1:{silent.getsockname()[1]}/0")
        yield


@pytest.mark.alone
@pytest.mark.parametrize(
    ("name", "using", "then"),
    [
        ("xa", "bank_a", "fails"),
        ("tcc", "bank_a", "queries"),
        ("xa", "default", "returns"),
    ],
)
def test_caller_returns_by_its_deadline_and_the_sweeper_finishes(
    name: str, using: str, then: str
) -> None:
    def falls_silent() -> None:
        hooks["stop"] = lambda: None
        if using == "bank_a":
            outage.enter_context(silent_database(using))
        else:
            os.kill(coordinator, signal.SIGSTOP)
            outage.callback(os.kill, coordinator, signal.SIGCONT)
        if then == "queries":
            ledger.amount(using)
        assert then != "fails"

    ((coordinator,),) = ledger.execute("default", "SELECT pg_backend_pid()")
    hooks["stop"] = falls_silent
    with ExitStack() as outage, within(LIMIT_S), suppress(CoordinationError):
        with beside(f"test.stopped.{name}", deadline=DEADLINE_S) as tx:
            pass
        pytest.fail("it committed")

    assert sweep_until_it_ended(tx.gid).outcome == "aborted"
    assert [ledger.amount(using) for using in ALIASES] == [100, 100, 100]


@pytest.mark.alone
def test_a_late_statement_of_a_body_ends_at_the_deadline() -> None:
    hooks["stop"] = lambda: (pass_time(1.6), ledger.execute("bank_a", "SELECT pg_sleep(30)"))

    with within(2.5), pytest.raises(TransactionAborted), beside("test.stopped.xa", deadline=2):
        pass


@pytest.mark.alone
def test_a_task_that_the_broker_did_not_confirm_is_sent_later() -> None:
    then = signature("test.then", queue="test.mail")
    with silent_broker(), within(LIMIT_S):
        with distributed_transaction("mail", deadline=DEADLINE_S, then=then) as tx:
            tx.enlist("test.rule.leaves_a_message_for_after_the_commit.bank_a")
            tx.enlist("test.b.add", cents=1)
    assert [ledger.prepared(using) for using in ALIASES] == [[], [], []]
    assert row(tx.gid).ended_at is None

    sweep_until_it_ended(tx.gid)
    assert {each.task for each in broker.messages("test.mail")} == {"test.mail", "test.then"}


@pytest.mark.cases(ci=1)
@pytest.mark.alone
@pytest.mark.parametrize("outage", [silent_broker, partial(silent_database, "bank_b")])
def test_sweeper_decides_while_a_server_is_silent(
    outage: Callable[[], AbstractContextManager[None]], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sweeper, "IDLE_S", 0.01)
    stop = threading.Event()
    sweeping = threading.Thread(target=disconnected, args=(partial(sweeper.run, stop),))
    try:
        with outage(), within(4):
            sweeping.start()
            for _ in range(2):
                gids = [begun(), begun([("test.a.add", {"cents": 1})])]
                ledger.execute("default", EXPIRE)
                for gid in gids:
                    until(lambda gid=gid: row(gid).outcome == "aborted")
    finally:
        stop.set()
        sweeping.join(20)


def test_sweeper_exits_while_a_loop_is_blocked(monkeypatch: pytest.MonkeyPatch) -> None:
    released, ended = threading.Event(), threading.Event()

    def blocks(stop: threading.Event, poller: object) -> None:
        stop.set()
        released.wait(30)
        ended.set()

    monkeypatch.setattr(shutdown, "DRAIN_S", 1)
    monkeypatch.setattr(sweeper, "run", blocks)
    sweep_command.handle({"once": False})

    assert not ended.is_set()
    released.set()


@pytest.mark.parametrize("name", ["xa", "tcc"])
def test_a_branch_is_marked_so_that_its_lost_session_is_ended(name: str) -> None:
    names: list[tuple[str]] = []
    hooks["stop"] = lambda: names.extend(ledger.execute("bank_a", "SHOW application_name"))
    beside(f"test.stopped.{name}").submit()
    hooks["stop"]()

    assert [" [concord " in each for (each,) in names] == [True, False]
