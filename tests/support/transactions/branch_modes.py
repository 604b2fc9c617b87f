"""One test interface for each branch mode on each database that supports it."""

import itertools
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from django.db import connections

from coordination.kernel.transaction_ids import branch_gid
from coordination.transactions.branches import saga, tcc, xa
from coordination.transactions.core.state_machines import LocalState
from coordination.transactions.core.types import (
    BranchBallot,
    BranchResult,
    BranchWork,
    Form,
    Mode,
    Outcome,
    Vote,
)
from coordination.transactions.participants.context import Context
from coordination.transactions.participants.registry import Participant
from tests.support.connections import sqlite_files

LITE = "lite"
_numbers = itertools.count(1)


@contextmanager
def sqlite(folder: Path) -> Iterator[None]:
    """Provide a SQLite database with Concord's participant tables as the alias `lite`."""
    entry = {"ENGINE": "django.db.backends.sqlite3", "NAME": str(folder / "lite.sqlite3")}
    # Pass a copy, because Django fills in the missing keys.
    whole = connections.configure_settings({"default": entry, LITE: dict(entry)})
    connections.settings[LITE] = whole[LITE]
    try:
        sqlite_files.migrate(LITE)
        yield
    finally:
        connections[LITE].close()
        del connections[LITE], connections.settings[LITE]


def answering(work: BranchWork, body: Vote) -> BranchWork:
    """Return the same branch with arguments that make its participant cast this vote."""
    return replace(work, args={"answer": str(body)})


def late(work: BranchWork) -> BranchWork:
    """Return the same branch with its deadline already passed."""
    return replace(work, remaining_ms=0)


def execute(using: str, sql: str, *params: Any) -> list[tuple[Any, ...]]:
    with connections[using].cursor() as cursor:
        cursor.execute(sql, params or None)
        return cursor.fetchall() if cursor.description else []


@dataclass
class Place(ABC):
    """Drives one branch mode (XA, TCC or saga) on one database. A branch adds 10 to an account that
    starts at 0.
    """

    using: str
    mode: Mode
    form: Form = Form.PREPARE
    runs: int = 0
    meanwhile: Callable[[], None] = field(default=lambda: None)
    """A hook that runs inside the body."""
    ending: Callable[[], None] = field(default=lambda: None)
    """A hook that runs inside confirm and cancel."""

    @contextmanager
    def open(self) -> Iterator[None]:
        execute(self.using, "CREATE TABLE account (held int NOT NULL, kept int NOT NULL)")
        execute(self.using, "INSERT INTO account VALUES (0, 0)")
        try:
            yield
        finally:
            self.tidy()
            execute(self.using, "DROP TABLE account")

    def work(self, *, answer: Vote = Vote.YES, remaining_ms: int = 30_000) -> BranchWork:
        return BranchWork(
            gid=f"place-{next(_numbers):08x}-{0:016x}",
            seq=1,
            participant="test.place",
            using=self.using,
            mode=self.mode,
            form=self.form,
            args={"answer": str(answer)},
            remaining_ms=remaining_ms,
        )

    def body(self, ctx: Context, answer: str) -> None:
        self.runs += 1
        if answer == Vote.READ_ONLY:
            execute(self.using, "SELECT held FROM account")
        else:
            execute(self.using, "UPDATE account SET held = held + 10")
        self.meanwhile()
        if answer == Vote.NO:
            ctx.vote_no("asked to refuse")

    @property
    def account(self) -> tuple[int, int]:
        return execute(self.using, "SELECT held, kept FROM account")[0]

    @property
    def worked(self) -> LocalState:
        """Return the state in which the work is durable but can still be undone."""
        return LocalState.DONE if self.mode is Mode.SAGA else LocalState.PREPARED

    @property
    def states(self) -> tuple[LocalState, ...]:
        """Return the states that the branch can have in this database."""
        if self.mode is Mode.SAGA:
            return LocalState.IDLE, LocalState.DONE, LocalState.TOMBSTONE
        return LocalState.IDLE, LocalState.PREPARED, LocalState.COMMITTED, LocalState.TOMBSTONE

    @property
    @abstractmethod
    def participant(self) -> Participant: ...

    @abstractmethod
    def prepare(self, work: BranchWork) -> BranchBallot: ...

    @abstractmethod
    def finish(self, work: BranchWork, outcome: Outcome) -> BranchResult: ...

    @abstractmethod
    def local(self, work: BranchWork) -> LocalState:
        """Return the branch's state as the database itself records it."""

    @abstractmethod
    def ended_by_a_stranger(self, work: BranchWork, outcome: Outcome) -> None:
        """Finish the prepared branch outside Concord."""

    @abstractmethod
    def tidy(self) -> None: ...


class XA(Place):
    @property
    def participant(self) -> Participant:
        return Participant(name="test.place", using=self.using, mode=Mode.XA, body=self.body)

    def prepare(self, work: BranchWork) -> BranchBallot:
        return xa.prepare(work, self.participant)

    def finish(self, work: BranchWork, outcome: Outcome) -> BranchResult:
        return xa.finish(work, outcome)

    def local(self, work: BranchWork) -> LocalState:
        gid = branch_gid(work.gid, work.seq)
        sql = "SELECT 1 FROM pg_prepared_xacts WHERE gid = %s AND database = current_database()"
        if execute(self.using, sql, gid):
            return LocalState.PREPARED
        rows = execute(self.using, "SELECT kind FROM concord_witness WHERE branch_gid = %s", gid)
        return {(): LocalState.IDLE, ("W",): LocalState.COMMITTED, ("A",): LocalState.TOMBSTONE}[
            tuple(kind for (kind,) in rows)
        ]

    def ended_by_a_stranger(self, work: BranchWork, outcome: Outcome) -> None:
        verb = "COMMIT" if outcome is Outcome.COMMITTED else "ROLLBACK"
        execute(self.using, f"{verb} PREPARED '{branch_gid(work.gid, work.seq)}'")

    def tidy(self) -> None:
        sql = "SELECT gid FROM pg_prepared_xacts WHERE database = current_database()"
        for (gid,) in execute(self.using, sql):
            execute(self.using, f"ROLLBACK PREPARED '{gid}'")


class TCC(Place):
    @property
    def participant(self) -> Participant:
        return Participant(
            name="test.place",
            using=self.using,
            mode=Mode.TCC,
            body=self.body,
            confirm=self.confirm,
            cancel=self.cancel,
        )

    def confirm(self, ctx: Context, answer: str) -> None:
        execute(self.using, "UPDATE account SET held = held - 10, kept = kept + 10")
        self.ending()

    def cancel(self, ctx: Context, answer: str) -> None:
        execute(self.using, "UPDATE account SET held = held - 10")
        self.ending()

    def prepare(self, work: BranchWork) -> BranchBallot:
        return tcc.prepare(work, self.participant)

    def finish(self, work: BranchWork, outcome: Outcome) -> BranchResult:
        return tcc.finish(work, outcome, self.participant)

    def local(self, work: BranchWork) -> LocalState:
        sql = "SELECT op, reason FROM concord_barrier WHERE branch_gid = %s"
        barriers = dict(execute(self.using, sql, branch_gid(work.gid, work.seq)))
        if not barriers:
            return LocalState.IDLE
        if "cancel" in barriers or barriers["try"] == "cancel":
            return LocalState.TOMBSTONE
        return LocalState.COMMITTED if "confirm" in barriers else LocalState.PREPARED

    def ended_by_a_stranger(self, work: BranchWork, outcome: Outcome) -> None:
        self.finish(work, outcome)

    def tidy(self) -> None:
        pass


class Saga(TCC):
    """Like TCC, with an action as the reserve and a compensation as the cancel."""

    @property
    def participant(self) -> Participant:
        return Participant(
            name="test.place",
            using=self.using,
            mode=Mode.SAGA,
            body=self.body,
            cancel=self.cancel,
        )

    def prepare(self, work: BranchWork) -> BranchBallot:
        return saga.prepare(work, self.participant)

    def finish(self, work: BranchWork, outcome: Outcome) -> BranchResult:
        if self.form is Form.FORWARD and outcome is Outcome.COMMITTED:
            return saga.run_forward_step(work, self.participant)
        return saga.finish(work, outcome, self.participant)

    def local(self, work: BranchWork) -> LocalState:
        left = super().local(work)
        return LocalState.DONE if left is LocalState.PREPARED else left


def places() -> list[Place]:
    """Return one instance of each mode and database."""
    return [
        XA(using="bank_a", mode=Mode.XA),
        TCC(using="bank_b", mode=Mode.TCC),
        TCC(using=LITE, mode=Mode.TCC),
        Saga(using="bank_b", mode=Mode.SAGA),
        Saga(using=LITE, mode=Mode.SAGA),
    ]
