"""Run transactions in child processes up to the failpoint at which a crash happens.

For its own crash, the process is killed there. For a server crash, it is paused there, the server
is killed, and the process resumes. One server crash thus covers many processes at different
failpoints.
"""

import faulthandler
import json
import os
import signal
import sys
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from pathlib import Path
from typing import Any

import psutil
from django.db import OperationalError, connections

from config.servers import Servers
from coordination import distributed_transaction, failpoints
from coordination.exceptions import CoordinationError
from coordination.transactions.api import DistributedTransaction
from coordination.transactions.participants import breakers
from coordination.transactions.recovery import orphans, sweeper
from coordination.transactions.stores.tables import Transaction
from tests.support.process_trees import arguments_of
from tests.support.runtime.forked_child import fork
from tests.support.transactions.crashes.grid_participants import enlist
from tests.support.transactions.ledger import execute
from tests.support.transactions.payments.provider import Provider
from tests.support.transactions.saga_runs import (
    DUE,
    EXPIRED,
    EXPIRED_LEASES,
    by_workers,
    deliver,
    taken,
)
from tests.support.waiting import until

LIMIT_S = 100
"""The maximum lifetime of a child process, so that no test waits for one forever."""
ENDED_WITHIN_S = 60
PREPARED_BY_BLOCKS = "SELECT 1 FROM pg_prepared_xacts WHERE gid ^@ 'cd:' AND database = ANY(%s)"
ONLY = "UPDATE concord_transaction SET next_at = now() + interval '1 hour' WHERE gid <> %s"

Work = Callable[[], object]
ACTORS = ("caller", "worker", "sweeper", "sweeper after the deadline", "sweeper after votes")
"""The processes that advance a transaction. Sweepers act after lost messages or a dead caller."""


@dataclass(frozen=True, slots=True)
class Shape:
    """The kind of transaction to run, independent of the process that advances it."""

    protocol: str
    register: str
    mode: str

    def begun(self, account: int, provider: Provider) -> DistributedTransaction:
        """Return a transaction that is enlisted but not submitted."""
        chosen = {} if self.protocol == "paxos" else {"register": self.register}
        tx = distributed_transaction(
            "grid", protocol=self.protocol, wait=False, deadline=3600, **chosen
        )
        enlist(tx, self.mode, account, provider, is_ordered=self.protocol == "saga")
        return tx


@dataclass(frozen=True, slots=True)
class Begun:
    """A transaction, and the failpoint at which its actor was killed or paused, if any."""

    account: int
    shape: Shape
    actor: str
    step: str


@dataclass
class Scene:
    """Runs and crashes the transactions of one test, each with its own account."""

    folder: Path
    provider: Provider
    begun: dict[str, Begun] = field(default_factory=dict)
    late: list[tuple[str, dict[str, Any]]] = field(default_factory=list)
    """The messages that a process received or sent before it died."""
    stopped: list[int] = field(default_factory=list)
    _accounts: count[int] = field(default_factory=lambda: count(1))

    def steps(self, actor: str, shape: Shape) -> frozenset[str]:
        """Return the failpoints that an undisturbed actor passes."""
        _, work, folder = self._taken_over(actor, shape)
        _, status = os.waitpid(_start(work, folder), 0)
        assert status == 0, f"{actor} did not come to the end of {shape}"
        return frozenset(path.stem for path in folder.glob("*.hit"))

    def kill(self, actor: str, shape: Shape, step: str) -> None:
        """Kill the actor at a failpoint."""
        _, work, folder = self._taken_over(actor, shape, step)
        assert _come_to(step, signal.SIGKILL, work, folder) is None

    def stop(self, actor: str, shape: Shape, step: str) -> str:
        """Pause the actor at a failpoint, and return the gid."""
        gid, work, folder = self._taken_over(actor, shape, step)
        pid = _come_to(step, signal.SIGSTOP, work, folder)
        assert pid is not None
        self.stopped.append(pid)
        return gid

    def go_on(self, *, together: bool) -> None:
        """Resume the paused processes and wait for them, whatever error the dead server causes."""
        for pid in self.stopped if together else ():
            os.kill(pid, signal.SIGCONT)
        while self.stopped:
            os.kill(self.stopped[-1], signal.SIGCONT)
            _, status = os.waitpid(self.stopped.pop(), 0)
            assert os.waitstatus_to_exitcode(status) in (0, 1), "it neither ended nor gave up"

    def close(self) -> None:
        """End any process that is still paused."""
        for pid in self.stopped:
            os.kill(pid, signal.SIGKILL)
            os.waitpid(pid, 0)

    def settle(self) -> None:
        """Deliver late messages, then run sweepers and workers until every transaction has
        ended.
        """
        messages, self.late = self.late + taken(), []
        with suppress(CoordinationError):
            _work_off(messages)
        until(all_ended, "every transaction ended")

    def _taken_over(self, actor: str, shape: Shape, step: str = "") -> tuple[str, Work, Path]:
        """Advance a transaction to where the actor takes over; return its gid, action and
        failpoints.
        """
        self.late += taken()
        account = next(self._accounts)
        folder = self.folder / str(account)
        folder.mkdir()
        if actor in ("caller", "sweeper after votes"):
            tx = shape.begun(account, self.provider)
        else:
            with by_workers(participants="grid.* payments.*"):
                tx = shape.begun(account, self.provider)
                tx.submit()
        self.begun[tx.gid] = Begun(account, shape, actor, step)
        if actor == "caller":
            return tx.gid, tx.submit, folder
        if actor == "sweeper after votes":
            assert _come_to("branch.vote.after", signal.SIGKILL, tx.submit, folder) is None
            for path in folder.iterdir():
                path.unlink()
        elif actor == "sweeper after the deadline":
            execute("default", f"{EXPIRED} AND gid = %s", tx.gid)
        messages = taken()
        self.late += messages
        work = partial(_work_off, messages) if actor == "worker" else partial(_sweep, tx.gid)
        return tx.gid, work, folder


def crash_postgresql(servers: Servers) -> None:
    """Kill one server process, so that PostgreSQL stops all others and recovers from its WAL."""
    postmaster = psutil.Process(servers.pid("postgresql"))

    def writer() -> int:
        for each in postmaster.children():
            if "walwriter" in " ".join(arguments_of(each)):
                return each.pid
        return 0

    killed = writer()
    os.kill(killed, signal.SIGKILL)
    # A new one appears when recovery is complete.
    until(lambda: writer() not in (0, killed), "PostgreSQL recovered")
    connections.close_all()


def _come_to(step: str, number: int, work: Work, folder: Path) -> int | None:
    """Run the work in a child that is signalled at `step`. Return its pid if it was only paused."""
    (folder / f"{step}.arm").write_text(json.dumps({"action": "kill", "signal": number}))
    pid = _start(work, folder)
    _, status = os.waitpid(pid, os.WUNTRACED)
    if os.WIFSTOPPED(status):
        return pid
    assert os.waitstatus_to_exitcode(status) == -signal.SIGKILL, f"{step} was not reached"
    return None


def _start(work: Work, folder: Path) -> int:
    connections.close_all()

    def child() -> bool:
        signal.signal(signal.SIGALRM, signal.SIG_DFL)  # in place of pytest-timeout's handler
        faulthandler.register(signal.SIGALRM, sys.__stderr__, chain=True)  # shows where it hung
        signal.alarm(LIMIT_S)
        failpoints._directory = str(folder)
        work()
        return True

    return fork(child)


def _work_off(messages: list[tuple[str, dict[str, Any]]]) -> None:
    while messages:
        deliver(messages)
        messages = taken()


def _sweep(gid: str) -> None:
    """Do a sweeper's work for this transaction and for any orphaned branches."""
    execute("default", ONLY, gid)
    execute("default", f"{DUE} AND gid = %s", gid)
    sweeper.sweep_once()
    orphans.sweep(min_age_s=0)


def all_ended() -> bool:
    """Run the sweeper and the workers once, and return whether every transaction has ended."""
    execute("default", DUE)
    execute("default", "UPDATE concord_branch SET next_at = NULL")
    with suppress(OperationalError):  # a test may keep that database down
        execute("bank_b", EXPIRED_LEASES)
    breakers.clear()
    with suppress(CoordinationError):
        sweeper.sweep_once()
    orphans.sweep(min_age_s=0)
    _work_off(taken())
    names = [str(options["NAME"]) for options in connections.settings.values()]
    if execute("default", PREPARED_BY_BLOCKS, names):
        return False
    return not Transaction.objects.filter(ended_at=None).exists()
