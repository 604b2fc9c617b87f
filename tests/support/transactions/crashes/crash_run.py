"""A long run under load, in which processes are killed at failpoints.

Workers and the sweeper read failpoints from separate folders, so that "kill your parent" can only
hit a worker's main process. A kill counts once its failpoint has fired.
"""

import json
import random
import sys
import time
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from django.db import connections

from config.servers import Servers
from coordination.transactions.recovery import orphans
from coordination.transactions.stores.tables import Transaction
from examples.bank.seed_data import seed
from examples.bank.totals import settled_total
from tests.support.stack import COMMANDS, Stack
from tests.support.transactions import receipt_participants
from tests.support.waiting import until

RATE = 75
"""The transactions that are offered each second. They saturate a slow machine."""
ENDED_BEFORE_KILL = 50
# Each thread connects to every database, and the servers allow 200 connections. With 120 threads,
# restarted workers could not connect.
THREADS = 40
ACCOUNTS = 400
WORKER_STEPS = tuple(
    f"{step}.{side}"
    for step in (
        "tx.begin",
        "tx.publish",
        "tx.decide",
        "branch.prepare",
        "branch.commit",
        "branch.vote",
        "branch.finish",
        "branch.ack",
    )
    for side in ("before", "after")
)
SWEEPER_STEPS = (
    "sweep.lease.after",
    "tx.publish.before",
    "tx.publish.after",
    "tx.decide.before",
    "tx.decide.after",
)
VICTIMS = ("worker child", "worker main", "sweeper", "postmaster")


@dataclass(frozen=True, slots=True)
class Kill:
    """One planned kill: the process to kill, and the process and failpoint that trigger it."""

    step: str
    victim: str
    by: str = "workers"


EVERY_KILL = (
    *(Kill(step, victim) for step in WORKER_STEPS for victim in VICTIMS),
    *(Kill(step, "sweeper", "sweeper") for step in SWEEPER_STEPS),
    *(Kill(step, "postmaster", "sweeper") for step in SWEEPER_STEPS),
)


class CrashRun:
    """Start the stack, perform the kills, and wait for the accounts to balance."""

    def __init__(self, servers: Servers, environment: Mapping[str, str], folder: Path) -> None:
        self.servers = servers
        self.orders = {who: folder / who for who in ("workers", "sweeper")}
        for orders in self.orders.values():
            orders.mkdir(mode=0o777)
        self.stack = Stack(servers, {**environment, "FAILPOINTS": "1", "LOG_LEVEL": "ERROR"})

    def start(self) -> None:
        seed(ACCOUNTS)
        receipt_participants.create_tables()
        workers = {"CONCORD_FAILPOINTS_DIR": str(self.orders["workers"])}
        sweeper = {"CONCORD_FAILPOINTS_DIR": str(self.orders["sweeper"])}
        for name in ("prepare", "finish", "call"):
            command = (*COMMANDS[name], "--include", receipt_participants.__name__)
            self.stack.run(name, command, workers)
        self.stack.run("sweep", COMMANDS["sweep"], sweeper)
        self.stack.run("observe", COMMANDS["observe"])
        self.stack.run("trickle", ("-m", "tests.support.transactions.crashes.background_load"))
        # Start the load only when the workers are ready; otherwise it just expires in the queue.
        until(lambda: self.committed() > 3, "workers commit")
        load = ("--rate", str(RATE), "--threads", str(THREADS), "--accounts", str(ACCOUNTS))
        self.stack.run("load", ("manage.py", "demo", *load))
        until(lambda: self.ended() > 100, "the load runs")

    def perform(self, kills: tuple[Kill, ...]) -> None:
        for number, kill in enumerate(kills, 1):
            self._await_load()
            self._kill(kill)
            print(f"{number}/{len(kills)} {kill} fired under load", file=sys.stderr)

    def _await_load(self) -> None:
        """Wait until the load flows again, at whatever rate this machine reaches."""
        enough = until(self.ended, "the database answers") + ENDED_BEFORE_KILL
        until(lambda: self.ended() >= enough, "the load flows")

    def _kill(self, kill: Kill) -> None:
        orders = self.orders[kill.by]
        fired = orders / f"{kill.step}.fired"
        fired.unlink(missing_ok=True)
        draft = orders / "draft"
        draft.write_text(json.dumps(self._order(kill)))
        draft.rename(orders / f"{kill.step}.arm")
        until(fired.exists, f"{kill} fired")

    def _order(self, kill: Kill) -> dict[str, object]:
        if kill.victim == "worker child" or (kill.victim, kill.by) == ("sweeper", "sweeper"):
            return {"action": "kill", "signal": 9}
        if kill.victim == "worker main":
            return {"action": "kill-parent", "signal": 9}
        name = {"sweeper": "sweep", "postmaster": "postgresql"}[kill.victim]
        pid = until(lambda: self.servers.pids().get(name), f"{name} runs again")
        return {"action": "kill-pid", "pid": pid, "signal": 9}

    def ended(self) -> int:
        """Count the ended transactions; 0 while the database is down."""
        try:
            return Transaction.objects.filter(ended_at__isnull=False).count()
        except Exception:  # noqa: BLE001 - whatever a killed server does to its clients
            connections.close_all()
            return 0

    def committed(self) -> int:
        return Transaction.objects.filter(outcome="committed").count()

    def settle(self) -> float:
        """Stop the load, and return the seconds until every transaction has ended."""
        started = time.monotonic()
        # A restarted `call` worker would begin the queued transactions during the assertions.
        self.stack.halt("load", "trickle", "call")
        until(self.all_ended, "every transaction ended")
        return time.monotonic() - started

    def all_ended(self) -> bool:
        try:
            return not Transaction.objects.filter(ended_at__isnull=True).exists()
        except Exception:  # noqa: BLE001 - see `ended`
            connections.close_all()
            return False

    def never_hit(self) -> set[str]:
        """Return the failpoints of this run that no process reached."""
        workers = {path.stem for path in self.orders["workers"].glob("*.hit")}
        sweeper = {path.stem for path in self.orders["sweeper"].glob("*.hit")}
        return (set(WORKER_STEPS) - workers) | (set(SWEEPER_STEPS) - sweeper)

    def left_prepared(self) -> list[str]:
        found = [branch for using in orphans.aliases() for branch in orphans.prepared(using)]
        return [branch.branch_gid for branch in found]

    def conserved(self) -> bool:
        return settled_total().conserved

    def stop(self) -> None:
        self.stack.stop()
        receipt_participants.drop_tables()


def sample(seed: int, size: int) -> tuple[Kill, ...]:
    """Return a sample of the kills that depends only on the seed."""
    return tuple(random.Random(seed).sample(EVERY_KILL, size))
