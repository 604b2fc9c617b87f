"""One client's load: fenced writes under locks, queue messages and transfers.

Run as `python -m tests.support.partitions.client NUMBER FOLDER`, or with `seed` to create the rows.
The client uses only Concord's public calls, records every result, and carries on after errors.
"""

import random
import secrets
import sys
import threading
import traceback
from collections.abc import Callable
from functools import partial
from pathlib import Path

import django

django.setup()

from django.core.management import call_command  # noqa: E402
from django.db import OperationalError, connections  # noqa: E402

from coordination import (  # noqa: E402
    CoordinationError,
    Delivery,
    Grant,
    StaleToken,
    TransactionAborted,
    distributed_transaction,
    lock,
    queue,
)
from coordination.fencing import UNFENCED  # noqa: E402
from examples.bank.models import InterestRate  # noqa: E402
from examples.bank.seed_data import seed  # noqa: E402
from tests.support.partitions.history import (  # noqa: E402
    CLIENTS,
    QUEUE,
    SHARED_ROW,
    STOP_FILE,
    Entry,
    History,
    Kind,
    now,
)

ACCOUNTS = 200
PAUSE_S = 0.2
HANDLING_S = 3 * PAUSE_S
"""Longer than the pause between messages, so that a partition finds messages in the queue."""
ROWS = InterestRate.objects.using("bank_a")


class Client:
    """The threads of one process."""

    def __init__(self, number: int, history: History) -> None:
        self._number = number
        self._history = history
        self._stopping = threading.Event()
        self._queue = queue(QUEUE, using="rabbitmq", visibility=5, max_attempts=100)

    def run(self) -> None:
        """Run the load until the stop file exists, and consume until SIGTERM."""
        steps = [
            partial(self._write_once, SHARED_ROW),
            self._hold_own_row,
            *(partial(self._write_once, row) for row in CLIENTS if row != self._number),
            self._publish,
            self._transfer,
            self._transfer,
        ]
        threading.Thread(target=self._run_until_stopped, args=(steps,), daemon=True).start()
        self._queue.run(self._handle, concurrency=1)

    def _run_until_stopped(self, steps: list[Callable[[], None]]) -> None:
        threads = [threading.Thread(target=self._repeat, args=(step,)) for step in steps]
        for thread in threads:
            thread.start()
        while not (self._history.folder / STOP_FILE).exists():
            self._stopping.wait(PAUSE_S)
        self._stopping.set()
        for thread in threads:
            thread.join()
        self._record(Kind.STOPPED, now())

    def _repeat(self, step: Callable[[], None]) -> None:
        while not self._stopping.wait(PAUSE_S):
            self._attempt(step)

    def _attempt(self, step: Callable[[], object]) -> object:
        """Return the step's result, or record its error and return None."""
        started = now()
        try:
            return step()
        except (CoordinationError, OperationalError) as error:
            self._record(Kind.UNAVAILABLE, started, key=repr(error))
        except Exception:  # noqa: BLE001 - the test fails on this entry
            self._record(Kind.CRASHED, started, key=traceback.format_exc())
        connections.close_all()  # as Django does at the end of a failed request
        return None

    def _record(self, kind: Kind, started: float, **facts) -> None:
        entry = Entry(kind=kind, client=self._number, started=started, ended=now(), **facts)
        self._history.append(entry)

    def _with_lock(self, row: int, work: Callable[[Grant], object]) -> None:
        started = now()
        # Without the lock's own guard, so that only the row can reject a late write.
        with lock(f"row:{row}", using="zookeeper", wait=5, guard_commits=False) as grant:
            self._record(Kind.GRANTED, started, key=row, token=grant.token)
            work(grant)

    def _write_once(self, row: int) -> None:
        self._with_lock(row, lambda grant: self._write(row, grant.token))

    def _hold_own_row(self) -> None:
        """Keep writing with one token, like a holder that never notices that it lost the lock."""

        def write_until_rejected(grant: Grant) -> None:
            write = partial(self._write, self._number, grant.token)
            while self._attempt(write) is not Kind.REJECTED and not self._stopping.wait(PAUSE_S):
                pass

        self._with_lock(self._number, write_until_rejected)

    def _write(self, row: int, token: int) -> Kind:
        """Add 1 to the row. With a bare token, only the row can reject the write."""
        started = now()
        try:
            rate = ROWS.fenced(token).claim(pk=row)
            rate.basis_points += 1
            rate.save(token=token)
        except StaleToken:
            self._record(Kind.REJECTED, started, key=row, token=token)
            return Kind.REJECTED
        self._record(Kind.WRITTEN, started, key=row, token=token, value=rate.basis_points)
        return Kind.WRITTEN

    def _publish(self) -> None:
        started, body = now(), secrets.token_hex(8)
        self._queue.publish(body)
        self._record(Kind.CONFIRMED, started, key=body)

    def _handle(self, message: Delivery) -> None:
        started = now()
        self._stopping.wait(HANDLING_S)
        self._record(Kind.DELIVERED, started, key=message.body)

    def _transfer(self) -> None:
        started, cents = now(), random.choice((-1, 1)) * random.randint(1, 100)
        try:
            with distributed_transaction("transfer") as tx:
                tx.enlist("bank.a.book", account=random.randrange(2, ACCOUNTS, 2), cents=-cents)
                tx.enlist("bank.b.book", account=random.randrange(1, ACCOUNTS, 2), cents=cents)
        except TransactionAborted:
            self._record(Kind.ABORTED, started, key=tx.gid)
        except CoordinationError as error:
            self._record(Kind.UNANSWERED, started, key=repr(error))
        else:
            self._record(Kind.COMMITTED, started, key=tx.gid)


def create_rows() -> None:
    """Create the tables, the accounts and the fenced rows."""
    for alias in connections:
        call_command("migrate", database=alias, verbosity=0)
    seed(ACCOUNTS)
    for row in (SHARED_ROW, *CLIENTS):
        ROWS.fenced(UNFENCED).create(pk=row)


if __name__ == "__main__":
    if sys.argv[1] == "seed":
        create_rows()
    else:
        Client(int(sys.argv[1]), History(Path(sys.argv[2]))).run()
